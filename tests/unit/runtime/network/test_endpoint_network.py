"""The addresses for neighbouring containers, and the source address that makes an engine ask for a password."""

import asyncio

import pytest

from api.rds.protocol.published import default_port, with_published_hosts
from cluster.engine import EngineName
from cluster.routing.endpoint import Target
from endpoints.gateway.connection import connect_to_engine
from endpoints.relay import Relay
from runtime.network.endpoint_network import NETWORK_VARIABLE, PORT_PROXY_HOST, published
from runtime.network.engine_sockets import may_connect
from sixfold.temporary.folders import reserved_ports


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(NETWORK_VARIABLE, "172.30.128.0/17")


@pytest.mark.usefixtures("network")
def test_each_loopback_host_has_its_own_address() -> None:
    assert published("127.0.0.1") == "172.30.128.1"
    assert published("127.0.2.11:5432") == "172.30.130.11:5432"
    for unchanged in ("127.0.128.1", "10.0.0.1:5432", "cluster.sixfold", ""):
        assert published(unchanged) == unchanged


@pytest.mark.usefixtures("network")
def test_a_response_changes_only_in_its_hosts() -> None:
    def response(host):
        cluster = {"Endpoint": host, "CustomEndpoints": [host], "TagList": [{"Value": "127.0.1.1"}]}
        return {"DBClusters": [cluster], "DBInstance": {"Endpoint": {"Address": host, "Port": 5432}}}

    assert with_published_hosts(response("127.0.1.1")) == response("172.30.129.1")


def test_the_default_port_is_that_of_aurora_only_with_a_network(monkeypatch: pytest.MonkeyPatch) -> None:
    assert default_port(EngineName.POSTGRES) == 0
    monkeypatch.setenv(NETWORK_VARIABLE, "172.30.128.0/17")
    assert default_port(EngineName.POSTGRES) == 5432


def test_only_the_proxy_reaches_loopback_from_the_network(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not may_connect("172.30.128.3", "127.0.0.11") and not may_connect("", "127.0.0.11")
    monkeypatch.setenv(NETWORK_VARIABLE, "172.30.128.0/17")
    assert may_connect("172.30.128.3", "127.0.0.11") and not may_connect("172.30.0.3", "127.0.0.11")


async def test_the_relay_and_the_gateway_keep_the_source_address_of_the_proxy() -> None:
    sources: asyncio.Queue[str] = asyncio.Queue()

    def note_source(_, writer):
        sources.put_nowait(writer.get_extra_info("peername")[0])
        writer.close()

    async with await asyncio.start_server(note_source, "127.0.0.1", 0) as engine:
        address = f"127.0.0.1:{engine.sockets[0].getsockname()[1]}"
        (await connect_to_engine(address, PORT_PROXY_HOST)).transport.close()
        assert await sources.get() == PORT_PROXY_HOST
        with reserved_ports() as port:
            relay = Relay(f"127.0.0.1:{port}", lambda _: [Target("db2", address, writes=False, serves=True)])
            await relay.start()
            _, client = await asyncio.open_connection("127.0.0.1", port, local_addr=(PORT_PROXY_HOST, 0))
            assert await sources.get() == PORT_PROXY_HOST
            client.close()
            await relay.close()
