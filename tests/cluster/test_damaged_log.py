"""One node's hot log is damaged, and the only other node with the last commits returns late."""

import pytest

from cluster.engine import EngineName
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.timeout(600)


def _status(cluster):
    return " ".join(cluster.run("status").stdout.split())


def _copies_are_alike(cluster):
    segments = cluster.status()["segments"]
    return len({(it["group"], it["scl"], it["state"]) for it in segments}) * 3 == len(segments)


def _count(cluster):
    cluster.until(cluster.answers)
    with cluster.connect() as connection:
        return connection.execute("SELECT count(*) FROM orders").fetchall()[0][0]


@pytest.fixture
def waiting(tmp_path, request):
    """s1 and s2 have acknowledged 50 rows. s1 has lost them, s3 never had them, and s2 is down."""
    with Cluster(tmp_path, engine=getattr(request, "param", EngineName.POSTGRES)) as cluster:
        cluster.up("--copies", "3")
        cluster.must("sql", "CREATE TABLE orders (id int PRIMARY KEY)")
        cluster.until(lambda: _copies_are_alike(cluster))
        cluster.kill("s3")
        sizes = {it: len(it.read_bytes().rstrip(b"\0")) for it in (cluster.folder.path / "s1/hot").iterdir()}
        with cluster.connect() as connection:
            for id in range(50):
                connection.execute(f"INSERT INTO orders VALUES ({id})")
        writer = cluster.pids()["db1"]
        for target in ("s1", "s2"):
            cluster.kill(target)
        cluster.kill_at_once([writer])
        for log in (cluster.folder.path / "s1/hot").iterdir():
            with log.open("r+b") as file:
                file.truncate(sizes.get(log, 0))
        for target in ("s1", "s3"):
            cluster.start(target)
        cluster.until(lambda: "so recovery waits for s2" in _status(cluster))
        yield cluster


@pytest.mark.long
@pytest.mark.parametrize("waiting", [EngineName.MYSQL], indirect=True)
def test_recovery_waits_for_the_node_that_has_the_commits(waiting):
    assert "sixfold nodes accept-loss pg0" in _status(waiting)
    assert not waiting.answers()
    waiting.start("s2")
    assert _count(waiting) == 50
    assert not waiting.damage()


def test_an_accepted_loss_ends_the_wait(waiting):
    waiting.must("nodes", "accept-loss", "pg0", "--yes")
    assert _count(waiting) < 50
    waiting.start("s2")
    waiting.until(lambda: _copies_are_alike(waiting))
    assert not waiting.damage()
