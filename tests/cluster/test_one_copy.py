"""A deployment with `up --copies 1`, with real processes."""

import json
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from cluster.engine import EngineName
from tests.cluster.layers import fill_first_layer, finished_layers
from tests.cluster.restore_loop import check, remove, restore
from tests.harness.api_client import api_client
from tests.harness.console_http import link_of, send, sign_in
from tests.harness.real_cluster import Cluster
from volume.segment_state import SegmentState

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def single(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    made = Cluster(tmp_path, engine=getattr(request, "param", EngineName.POSTGRES))
    try:
        made.up("--copies", "1", "--segment-size", "16MiB")
        made.must("sql", "CREATE TABLE n (id int PRIMARY KEY); INSERT INTO n VALUES (1), (2), (3)")
        yield made
    finally:
        made.down()


def _ids(cluster: Cluster, name: str = "main") -> list[int]:
    with cluster.writer_of(name)() as connection:
        return [id for (id,) in connection.execute("SELECT id FROM n ORDER BY id").fetchall()]


@pytest.mark.parametrize(
    "single", [EngineName.POSTGRES, pytest.param(EngineName.MYSQL, marks=pytest.mark.long)], indirect=True
)
def test_commits_survive_a_failover_a_clone_and_a_crash(single: Cluster) -> None:
    status = single.status()
    assert (status["copies"], status["degraded_groups"]) == (1, 0)
    assert {(each["slot"], each["node"]) for each in status["segments"]} == {(0, "s1")}
    assert "Nothing can repair" in single.must("status")
    single.must("up", "--detach", "--copies", "1")
    for words in ("nodes add", "nodes drain s1", "machines invite", "up --detach --copies 6"):
        refused = single.run(*words.split())
        assert refused.returncode == 1 and "--copies" in " ".join(refused.stderr.split())

    single.must("instances", "add")
    single.must("clone", "dev")
    single.kill("db1")
    single.until(single.answers)
    single.must("sql", "INSERT INTO n VALUES (4)")
    single.kill_everything()
    single.up()
    assert (_ids(single), _ids(single, "dev")) == ([1, 2, 3, 4], [1, 2, 3])
    assert not single.damage() and not single.unequal_readers()


@pytest.mark.long
def test_a_backup_converts_one_copy_to_six_and_back(single: Cluster, tmp_path: Path) -> None:
    for copies, options in ((6, ()), (1, ("--copies", "1"))):
        backup = tmp_path / f"to-{copies}"
        single.must("backups", "enable", str(backup), "--wait")
        single.must("sql", f"INSERT INTO n VALUES ({10 * copies})")
        single.must("backups", "show", "--wait")
        before = _ids(single)
        remove(single)
        restore(single, backup, *options)
        single.until(lambda: single.status()["restore"]["state"] == "complete")
        assert single.status()["copies"] == len(single.status()["nodes"]) == copies
        assert _ids(single) == before
        check(single)


@pytest.mark.long
def test_undo_the_api_and_the_console_work(single: Cluster) -> None:
    with single.connect() as connection:
        (before,) = connection.execute("SELECT clock_timestamp()::text").fetchone()
        connection.execute("DELETE FROM n WHERE id = 2")
        (after,) = connection.execute("SELECT clock_timestamp()::text").fetchone()
    single.must("undo", "--at", before, "--to", after, "--apply", "--all-transactions")
    assert _ids(single) == [1, 2, 3]

    rds = api_client(single)
    rds.create_db_instance(
        DBInstanceIdentifier="far",
        DBClusterIdentifier="main",
        DBInstanceClass="db.r6g.large",
        Engine="aurora-postgresql",
        AvailabilityZone="us-east-1c",
    )
    single.until(
        lambda: (
            rds.describe_db_instances(DBInstanceIdentifier="far")["DBInstances"][0]["DBInstanceStatus"]
            == "available"
        )
    )
    assert not single.unequal_readers()
    shown = send(single, "/console/do/state", {}, sign_in(single, link_of(single)))[1]["status"]
    assert (shown["copies"], shown["copies_needed"], shown["copies_total"]) == (1, 1, 1)


@pytest.mark.long
def test_a_scrub_reports_corruption_that_nothing_can_repair(single: Cluster) -> None:
    fill_first_layer(single)
    single.until(lambda: finished_layers(single, "s1"))
    single.kill("s1")
    for layer in finished_layers(single, "s1"):
        content = bytearray(layer.read_bytes())
        content[-1] ^= 1
        layer.write_bytes(content)
    single.run("faults", "restart", "s1")
    single.until(
        lambda: any(each["state"].startswith(SegmentState.FAILED) for each in single.status()["segments"])
    )
    (node,) = json.loads(single.run("nodes", "scrub", "--json").stdout)["nodes"]
    assert not node["repaired"] and "there is no other copy" in "".join(node["corrupt"]), node
    assert "The only copy of" in single.run("status").stdout


@pytest.mark.long
def test_up_reports_a_corrupt_hot_log(single: Cluster) -> None:
    with single.connect() as connection:
        connection.execute(f"SELECT pg_logical_emit_message(true, '', '{(mark := uuid4().hex)}')")
        for id in range(4, 10):
            connection.execute(f"INSERT INTO n VALUES ({id})")
    single.kill_everything()
    for file in single.folder.path.glob("s1/hot/*.log"):
        file.write_bytes(file.read_bytes().replace(mark.encode(), mark[::-1].encode()))
    done = single.run("up", "--detach")
    assert done.returncode and "the hot log is corrupt" in " ".join(done.stderr.split())
