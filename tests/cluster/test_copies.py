"""Deployments with three copies, and changes of the number of copies, with real processes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.engine import EngineName
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    made = Cluster(tmp_path, engine=getattr(request, "param", EngineName.POSTGRES))
    try:
        yield made
    finally:
        made.down()


def _ids(cluster: Cluster, name: str = "main") -> list[int]:
    with cluster.writer_of(name)() as connection:
        return [id for (id,) in connection.execute("SELECT id FROM n ORDER BY id").fetchall()]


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
