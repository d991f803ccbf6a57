"""Deployments with three copies, and changes of the number of copies, with real processes."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from cluster.engine import EngineName
from tests.harness.old_releases import build_c_modules, is_in_history, source_of
from tests.harness.real_cluster import Cluster

_ONE_SLOT = "e2f391ba"
"""The last release in which a group with one copy had one slot."""

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with Cluster(tmp_path, engine=getattr(request, "param", EngineName.POSTGRES)) as made:
        yield made


def _ids(cluster: Cluster, name: str = "main") -> list[int]:
    with cluster.writer_of(name)() as connection:
        return [id for (id,) in connection.execute("SELECT id FROM n ORDER BY id").fetchall()]


@contextmanager
def _inserting(cluster: Cluster) -> Iterator[list[int]]:
    """One session inserts rows during the block, and must see no error. Yields their IDs."""
    stop, ids = threading.Event(), []

    def insert() -> None:
        with cluster.connect() as connection:
            for id in count(1):
                connection.execute(f"INSERT INTO n VALUES ({id})")
                ids.append(id)
                if stop.wait(0.05):
                    return

    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(insert)
        try:
            yield ids
        finally:
            stop.set()
        client.result()


def _change(cluster: Cluster, copies: int) -> None:
    assert json.loads(cluster.must("nodes", "set", "--copies", str(copies), "--json"))["copies"] == copies
    status = cluster.status()
    assert (status["copies"], len(status["nodes"]), status["degraded_groups"]) == (copies, copies, 0)
    assert len(status["segments"]) == copies * status["volume"]["groups"]
    cluster.until(lambda: len(list(cluster.folder.path.glob("s*/segments"))) == copies)


@pytest.mark.long
@pytest.mark.parametrize("cluster", [EngineName.MYSQL], indirect=True)
def test_the_number_of_copies_changes_while_a_client_writes(cluster: Cluster) -> None:
    cluster.up("--copies", "1", "--readers", "1", "--segment-size", "32MiB")
    cluster.must("sql", "CREATE TABLE n (id int PRIMARY KEY)")
    with _inserting(cluster) as ids:
        cluster.until(lambda: ids)
        cluster.must("clone", "dev")
        early = _ids(cluster, "dev")
        for copies in (3, 6, 3):
            _change(cluster, copies)
        cluster.must("faults", "kill", "s1")  # the only node that had the first rows from the start
        before = len(ids)
        cluster.until(lambda: len(ids) > before + 10)
        assert _ids(cluster, "dev") == early
        assert "unreachable" in cluster.run("nodes", "set", "--copies", "1").stderr
        cluster.must("faults", "restart", "s1")
        cluster.until(lambda: not cluster.status()["degraded_groups"])
        _change(cluster, 1)
    cluster.kill_everything()
    cluster.up("--copies", "1")
    assert (_ids(cluster), _ids(cluster, "dev")) == (ids, early)
    assert not cluster.damage() and not cluster.unequal_readers()


def test_removed_nodes_leave_no_data_behind_a_link_and_do_not_return(
    cluster: Cluster, tmp_path: Path
) -> None:
    cluster.up("--copies", "1")
    cluster.must("sql", "CREATE TABLE n (id int PRIMARY KEY); INSERT INTO n VALUES (1)")
    (disk := tmp_path / "disk").mkdir()
    cluster.folder.data_dir("s3").symlink_to(disk)
    _change(cluster, 3)
    assert list(disk.glob("segments/*"))
    outdated = cluster.spec().processes
    _change(cluster, 1)
    cluster.until(lambda: "s3" not in cluster.spec().ids)
    assert not list(disk.iterdir())

    cluster.kill_everything()  # as if that had come before the agent updated cluster.json
    cluster.folder.change(lambda spec: replace(spec, processes=outdated))
    cluster.up()
    cluster.until(lambda: [it.id for it in cluster.spec().of_role("storage")] == ["s1"])
    assert [it["id"] for it in cluster.status()["nodes"]] == ["s1"] and _ids(cluster) == [1]


@pytest.mark.long
def test_three_copies_survive_the_loss_of_a_zone(cluster: Cluster) -> None:
    cluster.up("--copies", "3", "--readers", "1", "--segment-size", "16MiB")
    cluster.must("sql", "CREATE TABLE n (id int PRIMARY KEY); INSERT INTO n VALUES (1)")
    status = cluster.status()
    assert [(each["id"], each["az"]) for each in status["nodes"]] == [
        ("s1", "az1"),
        ("s2", "az2"),
        ("s3", "az3"),
    ]
    assert (status["copies"], status["degraded_groups"]) == (3, 0)

    cluster.must("faults", "kill", "az1")
    cluster.until(cluster.answers)
    cluster.must("sql", "INSERT INTO n VALUES (2)")
    cluster.must("clone", "dev")
    shown = " ".join(cluster.run("status").stdout.split())
    assert "2 of 3 copies of pg0 are available" in shown and "Commits continue" in shown

    cluster.must("faults", "kill", "s2")
    cluster.until(lambda: cluster.status()["without_read_quorum"])
    assert "1 of its 3 copies is available, 2 are needed" in " ".join(cluster.run("status").stdout.split())
    cluster.kill_everything()
    cluster.up()
    assert _ids(cluster) == _ids(cluster, "dev") == [1, 2]


@pytest.mark.nightly
@pytest.mark.skipif(not is_in_history(_ONE_SLOT), reason="it needs the git history")
def test_the_only_copy_of_an_earlier_release_opens_and_becomes_three(
    cluster: Cluster, tmp_path: Path
) -> None:
    build_c_modules(code := source_of(_ONE_SLOT, tmp_path))
    own = {"PYTHONPATH": str(code), "SIXFOLD_DIR": str(cluster.folder.path), "SIXFOLD_CONTROL": ""}

    def earlier(*words: str) -> None:
        subprocess.run([sys.executable, "-m", "sixfold", *words], cwd=code, env=os.environ | own, check=True)

    try:
        earlier("up", "--detach", "--copies=1", "--segment-size=16MiB", f"--base-port={cluster.port}")
        earlier("sql", "CREATE TABLE n (id int PRIMARY KEY); INSERT INTO n VALUES (1)")
        earlier("clone", "dev")
        earlier("sql", "INSERT INTO n VALUES (2)")
    finally:
        earlier("down")
    cluster.must("up", "--detach")
    assert (_ids(cluster), _ids(cluster, "dev")) == ([1, 2], [1])
    _change(cluster, 3)
    cluster.kill("s1")
    cluster.must("sql", "INSERT INTO n VALUES (3)")
    assert (_ids(cluster), _ids(cluster, "dev")) == ([1, 2, 3], [1])
