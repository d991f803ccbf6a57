"""What `when` and `undo` need of the control plane to stop a temporary clone between two transactions."""

import pytest

from cluster.assignment import Assignment
from cluster.engine import EngineName
from cluster.settings.formulas import InstanceSize
from cluster.settings.parameters import LOG_END, ClusterParameters, validate_settings
from db_instance.assignment import desired_parameters
from proto.control_pb2 import FindPointRequest, Moment
from tests.unit.control_plane.simulated_deployment import simulated
from volume.errors import InvalidRequest


@simulated
async def test_only_the_temporary_clone_gets_the_end_of_its_log(world):
    deployment = await world.deploy()
    await deployment.insert("row")
    at = Moment(time_us=(await deployment.ask(FindPointRequest(volume="main"))).landed.time_us)
    for fields in ({"at": at}, {"ttl_s": 600}):
        with pytest.raises(InvalidRequest, match="only a temporary clone"):
            await deployment.clone("kept", log_end=123, **fields)
    await deployment.clone("cut", at=at, ttl_s=600, keeps_wal=True, log_end=123)
    await deployment.clone("copy", "cut")
    found = {name: each.options.settings.get(LOG_END) for name, each in (await deployment.clusters()).items()}
    assert found == {"main": None, "cut": "123", "copy": None}


@simulated
async def test_the_commit_before_another_is_found_by_its_lsn(world):
    deployment, commits = await world.deploy(), []
    for row in "ab":
        await deployment.insert(row)
        commits.append((await deployment.ask(FindPointRequest(volume="main"))).landed)
    before = Moment(lsn=commits[1].lsn - 1, time_us=commits[1].time_us)
    assert (await deployment.ask(FindPointRequest(volume="main", at=before))).landed == commits[0]


@pytest.mark.parametrize("engine", list(EngineName))
def test_it_is_no_setting_of_the_engine_or_of_users(engine: EngineName) -> None:
    assignment = Assignment(parameters=ClusterParameters(settings=((LOG_END, "123"),)))
    desired = desired_parameters(assignment, "db1", engine, InstanceSize())
    assert (desired.log_end, desired.parameters.settings) == (123, ())
    with pytest.raises(InvalidRequest, match="only temporary clones"):
        validate_settings(engine, {LOG_END: "123"})
