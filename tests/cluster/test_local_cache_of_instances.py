"""The local cache under PostgreSQL: through a restart, a failover and damage, and as `up` and `status` offer it."""

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.fast_path import metric
from tests.harness.dialects import ERRORS
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until
from volume.limits import MIB
from volume_client.local.cache import FREE_BYTES_MIN

_ROWS = 5000


def _cache(cluster: Cluster) -> dict[str, Any]:
    """The writer's."""
    writers = (each for each in cluster.status()["instances"] if each.get("role") == "writer")
    return next((each["local_cache"] for each in writers), {})


def _sum(cluster: Cluster) -> int:
    cluster.until(lambda: _cache(cluster).get("state") == "ok")
    with cluster.connect() as session:
        return session.execute("SELECT sum(n) FROM t").fetchall()[0][0]


@pytest.mark.long
def test_a_table_is_read_from_the_cache_and_is_never_stale(tmp_path: Path) -> None:
    if shutil.disk_usage(tmp_path).free < 2 * FREE_BYTES_MIN:
        pytest.skip("the cache pauses on a disk that is nearly full")
    cluster = Cluster(tmp_path)
    assert "from 1MiB" in cluster.run("up", "--local-cache", "100").stderr
    try:
        cluster.must(
            "up", "--detach", "--base-port", str(cluster.port), "--copies=1", "--local-cache", "512 MB"
        )
        with cluster.connect() as session:
            session.execute(
                f"CREATE TABLE t AS SELECT id, 1 n, repeat('x', 900) FROM generate_series(1, {_ROWS}) id"
            )
            session.execute("VACUUM t")
        cluster.down()
        cluster.must("up", "--detach", "--readers", "1")
        assert _sum(cluster) == _ROWS
        cluster.must("failover")
        with cluster.connect() as session:
            session.execute("UPDATE t SET n = 2 WHERE id <= 100")
        (pages,) = tmp_path.glob("**/db1/cache/pages")
        content = pages.read_bytes()
        with pages.open("r+b") as file:
            file.seek(content.rindex(b"x" * 900))
            file.write(b"damage")
        cluster.must("failover")
        before = _cache(cluster)["hits"]
        assert _sum(cluster) == _ROWS + 100
        cluster.until(lambda: _cache(cluster)["hits"] > before + 500)
        assert _cache(cluster)["limit_bytes"] == 512 * MIB
        cluster.down()
        cluster.must("up", "--detach", "--local-cache", "off")
        cluster.until(lambda: _cache(cluster).get("state") == "off" and not pages.stat().st_size)
    finally:
        cluster.down()


def _states(cluster: Cluster) -> set[str]:
    return {each.get("local_cache", {}).get("state") for each in cluster.status()["instances"]}


def _until_all_serve(cluster: Cluster, state: str) -> None:
    """Every instance returns the writer's next changes, and shows this state of its cache."""

    def serves() -> bool:
        with cluster.connect() as session:
            session.execute("UPDATE t SET n = n + 1")
            (wanted,) = session.execute("SELECT sum(n) FROM t").fetchone()
        for connect in cluster.instances_of().values():
            try:
                with connect() as session:
                    wait_until(lambda: session.execute("SELECT sum(n) FROM t").fetchone()[0] == wanted)
            except ERRORS:  # a reader restarts if it cannot write its overlay
                return False
        return _states(cluster) == {state}

    wait_until(serves, f"caches that are {state}", 120, 2.0)


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_instances_serve_whatever_happens_to_the_cache_directory(tmp_path: Path) -> None:
    cluster, disk = Cluster(tmp_path), tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16G,mode=755", "none", disk], check=True)

    def remount(options: str) -> None:
        subprocess.run(["mount", "-o", f"remount,{options}", disk], check=True)

    try:
        cluster.up("--copies=1", "--readers=1", "--cache-dir", str(disk))
        with cluster.connect() as session:
            session.execute("CREATE TABLE t (id int PRIMARY KEY, n int, filler text)")
            for id in range(200):
                session.execute("INSERT INTO t VALUES (%s, 0, %s)", [id, os.urandom(500).hex()])
        _until_all_serve(cluster, "ok")

        for folder in list(disk.iterdir()):
            shutil.rmtree(folder)
            folder.touch()
        _until_all_serve(cluster, "paused")
        for file in disk.iterdir():
            file.unlink()
        _until_all_serve(cluster, "ok")

        remount(f"size={shutil.disk_usage(disk).used + MIB}")
        subprocess.run(["dd", "if=/dev/zero", f"of={disk}/filler", "bs=1M"], capture_output=True)
        _until_all_serve(cluster, "paused")

        cluster.down()
        remount("size=16G,ro")
        remount(
            "bind,rw"
        )  # as after a disk error; the flag of a mount would stay set in the instances' namespaces
        cluster.must("up", "--detach")
        _until_all_serve(cluster, "paused")
        assert "Read-only file system" in _cache(cluster)["problem"]
        assert metric(cluster, cluster.status()["writer"], "local_cache_paused") == 1
        remount("rw")
        _until_all_serve(cluster, "ok")
        assert not any("Traceback" in each for each in cluster.logs().values())
    finally:
        cluster.down()
        subprocess.run(["umount", "-l", disk], check=True)
