"""Renaming clusters and instances, with the real control plane in virtual time."""

from itertools import count

import pytest

from proto import clusters_pb2 as pb
from proto.control_pb2 import BacktrackRequest, DeleteClusterRequest, GetClustersRequest
from tests.simulation.sim_clock import SimClock
from tests.unit.control_plane.simulated_deployment import simulated
from volume.errors import InvalidRequest


@simulated
async def test_a_renamed_cluster_keeps_its_rows_records_and_earlier_volumes(world):
    deployment = await world.deploy()
    await deployment.clone("old", record=[pb.Record(key="own", json="{}", cluster="old")])
    await deployment.insert("kept", "old")
    await deployment.ask(BacktrackRequest(cluster="old", time_us=int(1e6 * SimClock().now())))
    await deployment.until_serving("old")
    before = (await deployment.clusters())["old"]
    for name, new_name in (("old", "main"), ("main", "other"), ("old", "a b")):
        with pytest.raises(InvalidRequest, match="cannot rename"):
            await deployment.ask(pb.ChangeClusterRequest(name=name, new_name=new_name))

    for writes in count(1):  # the control plane crashes at each step
        await deployment.interrupt(
            deployment.ask(pb.ChangeClusterRequest(name="old", new_name="new")), writes
        )
        (name,) = (await deployment.clusters()).keys() - {"main"}
        await deployment.until_serving(name)
        if name == "new":
            break
    after = (await deployment.clusters())["new"]
    assert (after.number, deployment.rows("new")) == (before.number, ["kept"])
    assert after.endpoint not in ("", before.endpoint)
    assert [it.cluster for it in (await deployment.ask(pb.GetRecordsRequest(prefix="own"))).record] == ["new"]
    events = [each.message for each in (await deployment.ask(pb.GetEventsRequest())).event]
    assert "The cluster was renamed from old" in events and "The cluster was deleted" not in events
    await deployment.ask(DeleteClusterRequest(name="new"))
    assert [each.volume.name for each in (await deployment.ask(GetClustersRequest())).cluster] == ["main"]


@simulated
async def test_a_renamed_clone_still_needs_its_script_for_a_reset(world):
    deployment = await world.deploy()
    await deployment.clone("old", prepare_script="")
    await deployment.ask(pb.ChangeClusterRequest(name="old", new_name="new"))
    await deployment.until_serving("new")
    with pytest.raises(InvalidRequest, match="its script must run first"):
        await deployment.ask(pb.ResetClusterRequest(name="new"))


@simulated
async def test_a_renamed_writer_stays_the_writer_and_a_member_of_its_endpoint(world):
    deployment = await world.deploy(("az1", "az2"))
    await deployment.insert("kept")
    await deployment.ask(
        pb.PutEndpointRequest(cluster="main", endpoint=pb.CustomEndpoint(name="e", only=["db1"]))
    )
    with pytest.raises(InvalidRequest, match="already the name"):
        await deployment.ask(pb.ChangeInstanceRequest(name="db1", new_name="db2"))
    await deployment.ask(pb.ChangeInstanceRequest(name="db1", new_name="primary"))
    await deployment.until_serving()
    await deployment.insert("later")
    assert (deployment.writer().id, deployment.rows()) == ("primary", ["kept", "later"])
    assert sorted(each.id for each in deployment.processes()) == ["db2", "primary"]
    assert (await deployment.clusters())["main"].custom_endpoint[0].only == ["primary"]
