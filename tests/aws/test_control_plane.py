"""proto/clusters.proto against real processes, and the commands for what it makes."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from proto import clusters_pb2 as pb
from runtime import pids
from tests.aws.control_port import ControlPort
from tests.harness.ports import free_ports
from volume.errors import InvalidRequest, RecordChanged

LONGEST = "plane-" + "x" * 57


@pytest.fixture
def empty(cluster):
    """The name of a cluster without instances."""
    ControlPort(cluster).ask(pb.MakeClusterRequest(name="plane-empty"))
    yield "plane-empty"
    cluster.must("clusters", "delete", "plane-empty")


def test_a_snapshot_with_an_outdated_record_is_refused(cluster, empty):
    control_port = ControlPort(cluster)
    with pytest.raises(RecordChanged):
        control_port.ask(
            pb.MakeSnapshotRequest(name="plane-s", source=empty, record=[pb.Record(key="k", version=3)])
        )
    assert not control_port.find("plane-s")


def test_an_invalid_instance_name_is_refused(cluster, empty):
    control_port = ControlPort(cluster)
    for name in ("s1", "az2", "api", "db1", "../x", LONGEST + "x"):
        with pytest.raises(InvalidRequest, match="name"):
            control_port.ask(pb.MakeInstanceRequest(cluster=empty, name=name))


def test_a_cluster_keeps_its_data_and_address_while_its_instances_come_and_go(cluster, empty):
    control_port = ControlPort(cluster)
    while abs((port := free_ports(4)) - cluster.port) < 50:
        pass  # the cluster keeps some ports on which nobody listens yet
    record = pb.Record(key="plane:a", json="{}", cluster="plane-a")
    control_port.ask(pb.MakeSnapshotRequest(name="plane-s", source=empty))
    control_port.ask(pb.MakeClusterRequest(name="plane-a", source="plane-s", port=port, record=[record]))
    made = control_port.find("plane-a")
    assert (made.is_snapshot, made.source, control_port.find("plane-s").is_snapshot) == (
        False,
        "plane-s",
        True,
    )
    assert made.endpoint.endswith(f".1:{port}") and made.reader_endpoint.endswith(f".2:{port}")

    for name in ("plane-first", LONGEST):
        record = pb.Record(key=f"plane:{name}", json="{}", instance=name)
        control_port.ask(pb.MakeInstanceRequest(cluster="plane-a", name=name, record=[record]))
    control_port.serving("plane-a", 2)
    with cluster.connect(made.endpoint) as connection:
        connection.execute("CREATE TABLE t AS SELECT 7 AS n")
    assert control_port.value(made.reader_endpoint, "SELECT pg_is_in_recovery() FROM t")

    control_port.ask(pb.DropInstanceRequest(name="plane-first"))
    assert control_port.serving("plane-a", 1).instance[0].writes
    assert control_port.keys() == ["plane:a", f"plane:{LONGEST}"]
    control_port.ask(pb.ChangeClusterRequest(name="plane-a", port=port + 2))
    moved = control_port.serving("plane-a", 1).endpoint
    assert moved == made.endpoint.replace(str(port), str(port + 2))
    control_port.ask(pb.DropInstanceRequest(name=LONGEST))
    assert not cluster.folder.data_dir(LONGEST).exists()
    control_port.ask(pb.MakeInstanceRequest(cluster="plane-a", name="plane-last"))
    assert control_port.value(moved, "SELECT n FROM t") == 7

    cluster.must("clusters", "delete", "plane-a")
    cluster.must("snapshots", "delete", "plane-s")
    assert control_port.keys() == []
    told = control_port.ask(pb.GetEventsRequest(), pb.GetEventsReply).event
    assert {it.category for it in told if it.subject == "plane-a"} >= {"creation", "failover", "deletion"}


@pytest.mark.usefixtures("healthy_afterwards")
def test_a_stop_and_a_ttl_survive_a_restart_of_the_control_plane(cluster):
    control_port = ControlPort(cluster)
    assert "will be deleted at" in cluster.must("clone", "plane-b", "--ttl", "1 hour")
    endpoint = control_port.find("plane-b").endpoint
    with cluster.connect(endpoint) as connection:
        connection.execute("CREATE UNLOGGED TABLE plane_u AS SELECT 8 AS n")  # a crash would empty it
    cluster.must("clusters", "stop", "plane-b")
    assert pids.search(cluster.folder, "plane-b-db1") is None
    assert "clusters start plane-b" in cluster.run("sql", "--cluster", "plane-b", "SELECT 1").stderr
    control_port.ask(pb.MakeClusterRequest(name="plane-c", source="plane-b", ttl_s=7200))

    cluster.kill("control")
    cluster.start("control")
    cluster.until(lambda: cluster.status()["control_plane"] == "running")
    listed = {each["name"]: each for each in json.loads(cluster.must("clusters", "--json"))}
    assert listed["plane-b"]["stopped"] and pids.search(cluster.folder, "plane-b-db1") is None
    assert listed["plane-c"]["expires_s"] == listed["plane-b"]["expires_s"]
    cluster.must("clusters", "start", "plane-b")
    assert control_port.value(endpoint, "SELECT n FROM plane_u") == 8

    started = "SELECT pg_postmaster_start_time()"
    before = control_port.value(endpoint, started)
    control_port.ask(pb.ChangeInstanceRequest(name="plane-b-db1", restart=True))
    cluster.until(lambda: not control_port.find("plane-b").instance[0].restarting)
    assert control_port.value(endpoint, started) > before
    assert len(cluster.must("clusters", "events", "plane-b").splitlines()) == 1  # no failover

    control_port.ask(pb.ChangeClusterRequest(name="plane-b", ttl_s=1))
    cluster.until(lambda: not control_port.find("plane-b") and not control_port.find("plane-c"))
    assert not cluster.folder.data_dir("plane-b-db1").exists()


@pytest.mark.usefixtures("healthy_afterwards")
def test_the_next_control_plane_finishes_a_drop(cluster):
    control_port = ControlPort(cluster)
    control_port.ask(pb.MakeClusterRequest(name="plane-d", source="main", with_writer=True))
    control_port.serving("plane-d", 1)
    instance, control = (pids.search(cluster.folder, id).pid for id in ("plane-d-db1", "control"))
    with ThreadPoolExecutor() as pool:
        drop = pool.submit(control_port.ask, pb.DropInstanceRequest(name="plane-d-db1"))
        while not drop.done() and any(
            it.wanted == "running" for it in cluster.spec().instances_of("plane-d")
        ):
            pass  # the drop takes only a moment
        cluster.kill_at_once([control])
    cluster.start("control")
    control_port.serving("plane-d", 0)
    assert pids.has_exited(instance)
    cluster.until(lambda: not cluster.folder.data_dir("plane-d-db1").exists())
    cluster.must("clusters", "delete", "plane-d")
