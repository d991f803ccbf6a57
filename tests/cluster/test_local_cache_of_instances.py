"""The local cache under PostgreSQL: through a restart, a failover and damage, and as `up` and `status` offer it."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.harness.real_cluster import Cluster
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
        cluster.must("up", "--detach", "--base-port", str(cluster.port), "--local-cache", "512 MB")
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
