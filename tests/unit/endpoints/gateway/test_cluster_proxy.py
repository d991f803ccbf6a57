"""Which changes of a cluster a gateway's sessions may survive."""

import asyncio

import pytest

from clients.control import Routes
from cluster.routing.endpoint import WRITER_ENDPOINT, ClusterRoute, Endpoint, Target
from endpoints.gateway.cluster_proxy import NoWriter, VolumeReplaced
from endpoints.gateway.gateways import Gateway
from runtime.rpc.socket_transport import SocketTransport

_WRITER = Target("db1", "127.0.0.1:1", writes=True, serves=True)


def _routes(volume, targets=(_WRITER,), **more):
    endpoint = Endpoint(WRITER_ENDPOINT, "127.0.0.1:2", gateway=True)
    return Routes(1, [endpoint], list(targets), (ClusterRoute("main", volume=volume, **more),))


@pytest.fixture
def gateways():
    return Gateway(SocketTransport(), "127.0.0.1:1", "local", None)


@pytest.mark.parametrize("paused", [False, True])
async def test_a_session_gets_no_writer_of_another_volume(gateways, paused):
    gateways.take(_routes(7, targets=()))
    waiting = asyncio.ensure_future(gateways.proxies["main"].writer("psql", 7))
    await asyncio.sleep(0)
    gateways.take(_routes(8, paused=paused))
    with pytest.raises(VolumeReplaced):
        await waiting


@pytest.mark.parametrize(("of_session", "of_cluster"), [(7, 7), (0, 7), (7, 0)])
async def test_the_same_volume_or_an_older_control_plane_keeps_sessions(gateways, of_session, of_cluster):
    gateways.take(_routes(of_cluster))
    assert await gateways.proxies["main"].writer("psql", of_session) == _WRITER


async def test_a_session_does_not_return_after_its_endpoint_was_gone(gateways):
    """The cluster was deleted, or its region has become a secondary."""
    gateways.take(_routes(7))
    proxy = gateways.proxies["main"]
    gateways.take(Routes(2, [], []))
    gateways.take(_routes(7))
    with pytest.raises(NoWriter):
        await proxy.writer("psql", 7)
