"""New features are refused while a machine runs an older release, and `status` guides the rolling upgrade."""

from contextlib import nullcontext

import pytest

from clients.versions import check_supported, new_feature_in
from cluster.versions import OLDER, VERSION
from control_plane.machines.registry import MachineRegistry
from control_plane.machines.rpc import MachineHandlers
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.state.machine_versions import older_machines, record_version
from operations.deployment.rolling_upgrade import complete_machines, version_warning
from proto import clusters_pb2, regions_pb2, status_pb2
from proto.machines_pb2 import JoinRequest
from proto.upgrades_pb2 import StartUpgradeRequest
from runtime.clock import RealClock
from tests.simulation.process import Process
from tests.unit.control_plane.machines.machine_states import first, joined
from tests.unit.control_plane.simulated_deployment import simulated
from volume.errors import InvalidRequest


@pytest.mark.parametrize(
    ("message", "is_new"),
    [
        (StartUpgradeRequest(), True),
        (regions_pb2.PromoteRequest(cluster="shop"), True),
        (regions_pb2.PromoteRequest(cluster="main"), False),
        (clusters_pb2.MakeClusterRequest(aurora_defaults=True), True),
        (clusters_pb2.MakeClusterRequest(aurora_defaults=True, source="main"), False),
        (clusters_pb2.ChangeClusterRequest(allowed_networks={}), True),
        (clusters_pb2.ChangeClusterRequest(deletion_protection=False), True),
        (clusters_pb2.MakeClusterRequest(deletion_protection=False), False),
    ],
)
def test_only_requests_that_an_older_release_would_misread_are_new(message, is_new):
    assert bool(new_feature_in(message)) == is_new


def test_a_machine_counts_as_older_until_it_reports_a_version():
    state = record_version(record_version(joined(first(), "az2", "az3"), "m1", VERSION), "m2", OLDER)
    assert older_machines(state) == ["m2", "m3"]
    assert older_machines(record_version(record_version(state, "m2", VERSION), "m3", VERSION)) == []


@simulated
async def test_a_request_is_refused_only_while_a_machine_would_misread_it(world):
    deployment = await world.deploy()
    of_previous, newest = StartUpgradeRequest(), clusters_pb2.ChangeClusterRequest(deletion_protection=True)
    host = world.network.host("client", Process("client"))
    for version, refused in ((OLDER, (of_previous, newest)), ("0.2.0.dev0", (newest,)), (VERSION, ())):
        await deployment.report_version("m1", version)
        for request in (of_previous, newest):
            with (
                pytest.raises(InvalidRequest, match="upgrade m1 first")
                if request in refused
                else nullcontext()
            ):
                await check_supported(host, deployment.control, request, 5)


@simulated
async def test_a_leader_that_would_ignore_a_clones_login_gets_no_such_request(world, monkeypatch):
    deployment, host = await world.deploy(), world.network.host("client", Process("client"))
    request = clusters_pb2.MakeClusterRequest(login={"user": "app"})
    await check_supported(host, deployment.control, request, 5)
    monkeypatch.setattr("control_plane.machines.rpc.VERSION", "0.2.0.dev2")
    with pytest.raises(InvalidRequest, match="upgrade the control plane first"):
        await check_supported(host, deployment.control, request, 5)


async def test_an_older_machine_cannot_join(tmp_path):
    metadata, clock = Metadata(SqliteStore(tmp_path / "metadata.db")), RealClock()
    handlers = MachineHandlers(metadata, MachineRegistry(metadata, clock), tmp_path, clock)
    with pytest.raises(InvalidRequest, match="older release"):
        await handlers.join(JoinRequest())
    await metadata.close()


@pytest.mark.parametrize(
    ("trouble", "step"),
    [
        ({}, "safe to stop one of m1 now"),
        ({"segments": [{"node": "s1", "state": "behind"}]}, "Do not stop a machine now: pg0 on s1 is behind"),
        ({"processes": [{"id": "etcd@m1", "state": "crashed", "wanted": "running"}]}, "etcd@m1 is crashed"),
    ],
)
def test_status_says_when_the_next_machine_may_stop(trouble, step):
    status = status_pb2.ClusterStatus(**trouble)
    status.machines.add(name="m1", state="running", version=OLDER, loss_costs="nothing")
    status.machines.add(name="m2", state="running", version=VERSION, loss_costs="commits")
    assert step in version_warning(complete_machines(None, status))
    status.machines[0].version = VERSION
    assert not version_warning(status)
