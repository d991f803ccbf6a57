"""Idle and slow clients cannot block the API's port or a metrics port, and their connections are closed."""

import asyncio
import socket
from contextlib import ExitStack, asynccontextmanager, suppress

import pytest
from prometheus_client import CollectorRegistry

from api.control_client import ControlClient
from api.server import web_server
from runtime import metrics
from runtime.aws.signature import AccessKey
from runtime.rpc import pending_connections
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls.certificates import bootstrap_ca
from runtime.tls.directory import Tls

_GET = b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
_STALLED = {
    "silent": b"",
    "in the TLS handshake": b"\x16\x03\x01\x02\x00\x01",
    "in the headers": _GET[:-2],
    "in the body": b"POST / HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 9\r\n\r\na",
    "after a request": _GET + b"GET",
}


@asynccontextmanager
async def _api(folder, *, has_tls):
    bootstrap_ca(folder, "m1", ["127.0.0.1"])
    tls = Tls.load(folder) if has_tls else None
    stopping, listener = asyncio.Event(), socket.create_server(("127.0.0.1", 0))
    plane = ControlClient(SocketTransport(tls), f"127.0.0.1:{listener.getsockname()[1]}", folder)
    serving = asyncio.create_task(web_server.serve_until(stopping, listener, plane, AccessKey("a", "b"), tls))
    try:
        yield listener.getsockname()
    finally:
        stopping.set()
        await serving


async def _stall(connections, address, sent):
    reader, writer = await asyncio.open_connection(*address)
    connections.callback(writer.close)
    writer.write(sent)
    return reader


async def _until_closed(reader):
    async with asyncio.timeout(20):
        with suppress(ConnectionResetError):
            await reader.read()


@pytest.mark.parametrize("how", _STALLED)
async def test_stalled_clients_make_room_for_a_request(tmp_path, monkeypatch, how):
    monkeypatch.setattr(pending_connections, "PENDING_MAX", 3)
    monkeypatch.setattr(web_server, "PENDING_MAX", 3)
    monkeypatch.setattr(web_server, "REQUESTS_MAX", 5)
    async with _api(tmp_path, has_tls="TLS" in how) as address:
        with ExitStack() as connections:
            stalled = [await _stall(connections, address, _STALLED[how]) for _ in range(12)]
            still_open = {asyncio.create_task(_until_closed(each)) for each in stalled}
            while len(still_open) > 3:
                closed, still_open = await asyncio.wait(still_open, return_when=asyncio.FIRST_COMPLETED)
                await asyncio.gather(*closed)
            assert await (await _stall(connections, address, _GET)).readline() == b"HTTP/1.1 200 OK\r\n"


async def test_the_api_closes_stalled_connections(tmp_path, monkeypatch):
    monkeypatch.setattr(web_server, "_CLIENT_S_MAX", 0.2)
    async with _api(tmp_path, has_tls=True) as address:
        with ExitStack() as connections:
            stalled = [await _stall(connections, address, sent) for sent in _STALLED.values()]
            await asyncio.gather(*map(_until_closed, stalled))
            assert all(each.at_eof() or each.exception() for each in stalled)


async def test_a_metrics_port_keeps_a_bounded_number_of_silent_clients(monkeypatch):
    monkeypatch.setattr(pending_connections, "PENDING_MAX", 3)
    monkeypatch.setattr(metrics, "_REQUEST_S", 600)
    async with await metrics.serve_metrics("127.0.0.1", 0, CollectorRegistry()) as server:
        with ExitStack() as connections:
            address = server.sockets[0].getsockname()
            silent = [await _stall(connections, address, b"") for _ in range(4)]
            await _until_closed(silent[0])
            asking = await _stall(connections, address, b"GET /healthz HTTP/1.1\r\n\r\n")
            assert (await asking.read()).endswith(b"ok\n")
