"""A cluster takes over the data of a related one."""

import pytest

from clients.instance import clone_login_message
from cluster.engine import EngineName
from cluster.security.clone_login import new_login
from proto import clusters_pb2 as pb
from proto import control_pb2
from tests.unit.control_plane.simulated_deployment import eventually, simulated
from volume.errors import InvalidRequest


async def _sources(deployment):
    listed = (await deployment.ask(control_pb2.GetClustersRequest())).cluster
    return {facts.volume.name: facts.volume.source for facts in listed if not facts.past_of}


@simulated
async def test_main_gets_the_data_of_a_clone_and_keeps_its_way_back(world):
    deployment = await world.deploy()
    await deployment.clone("dev")
    await deployment.insert("good", "dev")
    await deployment.insert("old")
    reply = await deployment.ask(pb.ResetClusterFromRequest(name="main", source="dev"))
    await eventually(lambda: deployment.rows() == ["good"])
    assignment = deployment.writer().assignment
    assert not assignment.is_isolated and not assignment.database.owner
    assert await _sources(deployment) == {"main": "", "dev": "main"}
    await deployment.ask(control_pb2.DeleteClusterRequest(name="dev"))
    await deployment.clone("later")
    assert deployment.rows("later") == ["good"]
    await deployment.ask(control_pb2.BacktrackRequest(cluster="main", time_us=round(1e6 * reply.left_s)))
    await eventually(lambda: deployment.rows() == ["old"])


@simulated
async def test_other_sources_are_refused_and_nothing_changes(world):
    deployment = await world.deploy()
    await deployment.insert("kept")
    await deployment.ask(pb.MakeClusterRequest(name="unrelated", with_writer=True))
    await deployment.clone("staging", is_staging=True)
    await deployment.clone("masked", "staging", prepare_script="SELECT 1")
    await deployment.clone("pr", login=clone_login_message(new_login(EngineName.POSTGRES, "app", "secret")))
    await deployment.clone("of-pr", "pr")
    for name, source, reason in [
        ("main", "main", "name another cluster"),
        ("main", "absent", "name another cluster"),
        ("main", "staging", "name another cluster"),
        ("main", "unrelated", "not copies of the same"),
        ("main", "masked", "is hidden"),
        ("masked", "main", "script of masked"),
        ("main", "of-pr", "only meant for pr"),
    ]:
        with pytest.raises(InvalidRequest, match=reason):
            await deployment.ask(pb.ResetClusterFromRequest(name=name, source=source))
    assert deployment.rows() == ["kept"] and len(await deployment.writer_terms()) == 1
