"""Claims, leases and schedules of stored operations, with the real control plane in virtual time."""

import asyncio
import os

import pytest

from clients.services import OPERATIONS
from cluster.operations import LEASE_S, TAKEOVER_S, Channel, Kind
from cluster.security.roles import Action
from control_plane.auth.actions import action_of, describe_request
from proto import operations_pb2 as pb
from proto.clusters_pb2 import ResetClusterRequest
from proto.control_pb2 import DeleteClusterRequest
from runtime.system.process_identity import identity_of
from tests.unit.control_plane.simulated_deployment import SimWorkers, eventually, simulated
from volume.errors import InvalidRequest


async def next_claim():
    await eventually(lambda: SimWorkers.assigned)
    operation = SimWorkers.assigned.pop()
    return pb.Claim(id=operation.id, secret=operation.secret)


@simulated
async def test_a_silent_worker_is_replaced_only_after_its_lease_and_can_then_change_nothing(world):
    deployment = await world.deploy()
    start = pb.StartOperationRequest(kind=Kind.CLONE, cluster="dev", secrets='{"password": "hidden"}')
    id, old = (await deployment.ask(start)).id, await next_claim()
    assert (await deployment.ask(start)).id == id
    with pytest.raises(InvalidRequest, match="is working on dev"):
        await deployment.ask(pb.ClaimOperationRequest(kind=Kind.CLONE, cluster="dev"))
    await deployment.ask(
        pb.ReportOperationRequest(claim=old, lines=[pb.Line(channel=Channel.SCRIPT, text="hidden")])
    )
    assert (await deployment.ask(pb.GetOperationRequest(id=id))).lines[0].text == "hidden"
    assert (
        "hidden"
        not in f"{await deployment.stored_values()} {await deployment.ask(pb.ListOperationsRequest())}"
    )

    await deployment.restart_control_plane()
    await asyncio.sleep(LEASE_S + 1)
    assert not SimWorkers.assigned
    await asyncio.sleep(TAKEOVER_S - LEASE_S)
    new = await next_claim()
    for attempt in (deployment.ask(pb.ReportOperationRequest(claim=old)), deployment.clone("dev", claim=old)):
        with pytest.raises(InvalidRequest, match="another worker"):
            await attempt
    await deployment.clone("dev", claim=new)
    assert (await deployment.ask(pb.ReportOperationRequest(claim=new, step="staging"))).step == "starting"
    with pytest.raises(InvalidRequest, match="no longer change"):
        await deployment.ask(ResetClusterRequest(name="dev", claim=new))
    await deployment.ask(DeleteClusterRequest(name="dev"))
    assert (await deployment.ask(pb.ReportOperationRequest(claim=new))).state == "cancelling"


@simulated
async def test_a_temporary_clone_ends_with_its_operation_and_no_worker_continues_a_command(world):
    deployment, alive = await world.deploy(), identity_of(os.getpid())
    with pytest.raises(InvalidRequest):
        await deployment.ask(pb.ClaimOperationRequest(kind=Kind.TEMPORARY_CLONE, cluster="main"))
    claim = await deployment.ask(
        pb.ClaimOperationRequest(kind=Kind.TEMPORARY_CLONE, cluster="past", process=alive)
    )
    await deployment.clone("past", claim=claim)
    await deployment.ask(pb.ClaimOperationRequest(kind=Kind.CLONE, cluster="dev", process=alive + "0"))
    await deployment.ask(pb.CancelOperationRequest(id=claim.id))
    await eventually(lambda: not deployment.processes("past"))
    (left,) = (await deployment.ask(pb.ListOperationsRequest())).operation
    assert (left.cluster, left.state, SimWorkers.assigned) == ("dev", "failed", [])


@simulated
async def test_the_answer_of_a_query_is_only_in_memory(world):
    deployment = await world.deploy()
    await deployment.ask(pb.StartOperationRequest(kind=Kind.WHEN, cluster="main"))
    claim = await next_claim()
    await deployment.ask(pb.ReportOperationRequest(claim=claim, step="comparing", saved=b"nothing yet"))
    await deployment.ask(pb.ReportOperationRequest(claim=claim, state="done", saved=b"rows"))
    assert (await deployment.ask(pb.GetOperationRequest(id=claim.id))).saved == b"rows"
    await deployment.restart_control_plane()
    assert not (await deployment.ask(pb.GetOperationRequest(id=claim.id))).saved


@simulated
async def test_a_schedule_runs_only_the_script_that_an_administrator_has_seen(world):
    deployment = await world.deploy()
    await deployment.clone("dev", prepare_script="mask")
    with pytest.raises(InvalidRequest, match="replaced"):
        await deployment.ask(
            pb.ScheduleRefreshRequest(cluster="dev", expression="rate(1 day)", script="other")
        )
    await deployment.ask(pb.ScheduleRefreshRequest(cluster="dev", expression="rate(1 day)", script="mask"))
    await deployment.clone("staging", is_staging=True)
    with pytest.raises(InvalidRequest, match="while it has a schedule"):
        await deployment.ask(ResetClusterRequest(name="dev", staging="staging", prepare_script="other"))


@pytest.mark.parametrize(
    ("message", "needs"),
    [
        (pb.StartOperationRequest(kind=Kind.CLONE, arguments="hidden", secrets="hidden"), Action.ADMINISTER),
        (pb.ScheduleRefreshRequest(script="hidden"), Action.ADMINISTER),
        (pb.ClaimOperationRequest(kind=Kind.DELETE), Action.ADMINISTER),
        (pb.ClaimOperationRequest(kind=Kind.RESET), Action.OPERATE),
        (pb.GetOperationRequest(), Action.INSPECT),
        (pb.ListOperationsRequest(), Action.LOOK),
    ],
)
def test_only_administrators_direct_a_worker(message, needs):
    call = OPERATIONS.method(type(message)), message.SerializeToString()
    assert action_of(*call) is needs and "hidden" not in describe_request(*call)
