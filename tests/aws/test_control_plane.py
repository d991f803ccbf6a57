"""proto/clusters.proto against real processes, and the commands for what it makes."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from launcher import pids
from proto import clusters_pb2 as pb
from tests.aws.control_port import Plane
from tests.harness.ports import free_ports
from volume.errors import InvalidRequest, RecordChanged

LONGEST = "plane-" + "x" * 57


@pytest.fixture
def empty(cluster):
    """The name of a cluster without instances."""
    Plane(cluster).ask(pb.MakeClusterRequest(name="plane-empty"))
    yield "plane-empty"
    cluster.must("delete", "plane-empty")


def test_a_snapshot_with_an_outdated_record_is_refused(cluster, empty):
    plane = Plane(cluster)
    with pytest.raises(RecordChanged):
        plane.ask(
            pb.MakeSnapshotRequest(name="plane-s", source=empty, record=[pb.Record(key="k", version=3)])
        )
    assert not plane.find("plane-s")


def test_an_invalid_instance_name_is_refused(cluster, empty):
    plane = Plane(cluster)
    for name in ("s1", "az2", "api", "db1", "../x", LONGEST + "x"):
        with pytest.raises(InvalidRequest, match="name"):
            plane.ask(pb.MakeInstanceRequest(cluster=empty, name=name))


def test_a_cluster_keeps_its_data_and_address_while_its_instances_come_and_go(cluster, empty):
    plane = Plane(cluster)
    while abs((port := free_ports(4)) - cluster.port) < 50:
        pass  # the cluster keeps some ports on which nobody listens yet
    record = pb.Record(key="plane:a", json="{}", cluster="plane-a")
    plane.ask(pb.MakeSnapshotRequest(name="plane-s", source=empty))
    plane.ask(pb.MakeClusterRequest(name="plane-a", source="plane-s", port=port, record=[record]))
    made = plane.find("plane-a")
    assert (made.is_snapshot, made.source, plane.find("plane-s").is_snapshot) == (False, "plane-s", True)
    assert made.endpoint.endswith(f".1:{port}") and made.reader_endpoint.endswith(f".2:{port}")

    for name in ("plane-first", LONGEST):
        record = pb.Record(key=f"plane:{name}", json="{}", instance=name)
        plane.ask(pb.MakeInstanceRequest(cluster="plane-a", name=name, record=[record]))
    plane.serving("plane-a", 2)
    with cluster.connect(made.endpoint) as connection:
        connection.execute("CREATE TABLE t AS SELECT 7 AS n")
    assert plane.value(made.reader_endpoint, "SELECT pg_is_in_recovery() FROM t")

    plane.ask(pb.DropInstanceRequest(name="plane-first"))
    assert plane.serving("plane-a", 1).instance[0].writes
    assert plane.keys() == ["plane:a", f"plane:{LONGEST}"]
    plane.ask(pb.ChangeClusterRequest(name="plane-a", port=port + 2))
    moved = plane.serving("plane-a", 1).endpoint
    assert moved == made.endpoint.replace(str(port), str(port + 2))
    plane.ask(pb.DropInstanceRequest(name=LONGEST))
    assert not cluster.folder.data_dir(LONGEST).exists()
    plane.ask(pb.MakeInstanceRequest(cluster="plane-a", name="plane-last"))
    assert plane.value(moved, "SELECT n FROM t") == 7

    for name in ("plane-a", "plane-s"):
        cluster.must("delete", name)
    assert plane.keys() == []
    told = plane.ask(pb.GetEventsRequest(), pb.GetEventsReply).event
    assert {it.category for it in told if it.subject == "plane-a"} >= {"creation", "failover", "deletion"}


@pytest.mark.usefixtures("mended")
def test_a_stop_and_an_end_outlive_the_control_plane(cluster):
    plane = Plane(cluster)
    assert "will be deleted at" in cluster.must("clone", "plane-b", "--ttl", "1 hour")
    endpoint = plane.find("plane-b").endpoint
    with cluster.connect(endpoint) as connection:
        connection.execute("CREATE UNLOGGED TABLE plane_u AS SELECT 8 AS n")  # a crash would empty it
    cluster.must("stop-cluster", "plane-b")
    assert pids.search(cluster.folder, "plane-b-db1") is None
    assert "start-cluster plane-b" in cluster.run("sql", "--cluster", "plane-b", "SELECT 1").stderr
    plane.ask(pb.MakeClusterRequest(name="plane-c", source="plane-b", ttl_s=7200))

    cluster.kill("control")
    cluster.start("control")
    cluster.until(lambda: cluster.status()["control_plane"] == "running")
    listed = {each["name"]: each for each in json.loads(cluster.must("clusters", "--json"))}
    assert listed["plane-b"]["stopped"] and pids.search(cluster.folder, "plane-b-db1") is None
    assert listed["plane-c"]["expires_s"] == listed["plane-b"]["expires_s"]
    cluster.must("start-cluster", "plane-b")
    assert plane.value(endpoint, "SELECT n FROM plane_u") == 8

    started = "SELECT pg_postmaster_start_time()"
    before = plane.value(endpoint, started)
    plane.ask(pb.ChangeInstanceRequest(name="plane-b-db1", restart=True))
    cluster.until(lambda: not plane.find("plane-b").instance[0].restarting)
    assert plane.value(endpoint, started) > before
    assert len(cluster.must("events", "--cluster", "plane-b").splitlines()) == 1  # no failover

    plane.ask(pb.ChangeClusterRequest(name="plane-b", ttl_s=1))
    cluster.until(lambda: not plane.find("plane-b") and not plane.find("plane-c"))
    assert not cluster.folder.data_dir("plane-b-db1").exists()


@pytest.mark.usefixtures("mended")
def test_the_next_control_plane_finishes_a_drop(cluster):
    plane = Plane(cluster)
    plane.ask(pb.MakeClusterRequest(name="plane-d", source="main", with_writer=True))
    plane.serving("plane-d", 1)
    instance, control = (pids.search(cluster.folder, id).pid for id in ("plane-d-db1", "control"))
    with ThreadPoolExecutor() as pool:
        drop = pool.submit(plane.ask, pb.DropInstanceRequest(name="plane-d-db1"))
        while not drop.done() and any(
            it.wanted == "running" for it in cluster.spec().instances_of("plane-d")
        ):
            pass  # the drop takes only a moment
        cluster.kill_at_once([control])
    cluster.start("control")
    plane.serving("plane-d", 0)
    assert pids.has_ended(instance) and not cluster.folder.data_dir("plane-d-db1").exists()
    cluster.must("delete", "plane-d")
