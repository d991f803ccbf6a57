"""One request changes any of a cluster's settings, and keeps the others."""

import pytest

from proto import clusters_pb2 as pb
from tests.unit.control_plane.simulated_deployment import simulated
from volume.errors import InvalidRequest

SCALING = {"max_readers": 3, "load": "cpu", "target": 50, "out_cooldown_s": 1, "in_cooldown_s": 1}


@simulated
async def test_settings_change_together_or_not_at_all(world):
    deployment = await world.deploy()
    request = pb.ChangeClusterRequest(
        name="main",
        window_s=60,
        capacity={"max_acu": 4},
        scaling={"policy": SCALING | {"min_readers": 4}},
        deletion_protection=True,
    )
    with pytest.raises(InvalidRequest, match="above the maximum"):
        await deployment.ask(request)
    assert not (await deployment.clusters())["main"].capacity.max_acu
    request.scaling.policy.min_readers = 0
    await deployment.ask(request)
    found = (await deployment.clusters())["main"]
    assert (found.window_s, found.capacity.max_acu, found.scaling.max_readers) == (60, 4, 3)
    await deployment.ask(pb.ChangeClusterRequest(name="main", scaling={}))
    found = (await deployment.clusters())["main"]
    assert found.deletion_protection and not found.HasField("scaling")


@simulated
async def test_parameters_change_one_by_one_and_are_listed_with_their_sources(world):
    deployment = await world.deploy()
    for change in (
        {"set": {"work_mem": "8MB", "jit": "off"}},
        {"set": {"Work_Mem": "9MB"}},
        {"reset": ["JIT"]},
    ):
        await deployment.ask(pb.ChangeClusterRequest(name="main", parameters=change))
    await deployment.ask(pb.ChangeInstanceRequest(name="db1", settings={"all": {"work_mem": "1MB"}}))
    with pytest.raises(InvalidRequest, match="cannot be changed"):
        await deployment.ask(pb.ChangeClusterRequest(name="main", parameters={"set": {"fsync": "off"}}))
    listed = (await deployment.ask(pb.GetParametersRequest(cluster="main"))).parameter
    assert [(it.name, it.value, it.source, it.instance) for it in listed] == [
        ("work_mem", "9MB", "cluster", ""),
        ("work_mem", "1MB", "instance", "db1"),
    ]


@simulated
async def test_a_malformed_setting_is_refused(world):
    deployment = await world.deploy()
    for fields in (
        {"allowed_networks": {"all": ["example.org"]}},
        {"importing": {"job": {"phase": "later"}}},
        {"backup_schedule": [{"job": "snapshot", "expression": "rate(1 day)"}]},
        {"backup_schedule": [{"job": "backup-verify", "expression": "often"}]},
    ):
        with pytest.raises(InvalidRequest):
            await deployment.ask(pb.ChangeClusterRequest(name="main", **fields))


@simulated
async def test_only_an_instance_with_its_own_settings_needs_a_name(world):
    deployment = await world.deploy()
    with pytest.raises(InvalidRequest, match="needs a name"):
        await deployment.ask(pb.MakeInstanceRequest(settings={"work_mem": "1MB"}))
    await deployment.ask(pb.MakeInstanceRequest())
    assert len((await deployment.clusters())["main"].instance) == 2
