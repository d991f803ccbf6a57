"""The requests of today's commands have the same results with a control plane that lacks their methods."""

import pytest

from clients.older_methods import ask_any_release
from clients.services import CLUSTERS
from proto import clusters_pb2 as pb
from proto.control_pb2 import GetEndpointsRequest
from tests.unit.control_plane.simulated_deployment import simulated
from volume.errors import InvalidRequest
from volume.limits import TIER_DEFAULT

_NEW = (pb.MakeSnapshotAtRequest, pb.AddReaderRequest, pb.DropReaderRequest, pb.PutEndpointAtRequest)


@pytest.mark.parametrize("is_older", [False, True])
@simulated
async def test_the_older_methods_are_used_only_with_an_older_control_plane(world, is_older):
    deployment, sent = await world.deploy(), []
    for request in _NEW if is_older else ():
        deployment.remove_method(CLUSTERS.method(request))

    async def send(request):
        sent.append(request)
        return await deployment.ask(request)

    async def tiers():
        return {each.name: each.tier for each in (await deployment.clusters())["main"].instance}

    usual = (await ask_any_release(send, pb.AddReaderRequest())).instance
    first = (await ask_any_release(send, pb.AddReaderRequest(tier=0))).instance
    assert (await tiers()).items() >= {(usual, TIER_DEFAULT), (first, 0)}

    await ask_any_release(
        send, pb.PutEndpointAtRequest(endpoint={"name": "e", "address": "h:5999", "only": [first]})
    )
    (added,) = (it for it in (await deployment.ask(GetEndpointsRequest())).endpoint if it.name == "e")
    assert added.address.endswith(":5999") and added.only == [first]

    await ask_any_release(send, pb.DropReaderRequest(name=usual))
    assert usual not in await tiers()
    with pytest.raises(InvalidRequest, match="it is the writer"):
        await ask_any_release(send, pb.DropReaderRequest(name=(await deployment.status()).writer))

    await deployment.insert("early")
    early = await ask_any_release(send, pb.MakeSnapshotAtRequest(name="early"))
    await deployment.insert("late")
    again = await ask_any_release(send, pb.MakeSnapshotAtRequest(name="again", at={"lsn": early.landed.lsn}))
    latest = await ask_any_release(send, pb.MakeSnapshotAtRequest(name="latest"))
    assert early.landed.lsn == again.landed.lsn < latest.landed.lsn

    assert [isinstance(each, _NEW) for each in sent] == ([True, False] if is_older else [True]) * 8
