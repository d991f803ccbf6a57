"""What the process logs when an endpoint's address is taken."""

import asyncio
import socket

import pytest
from structlog.testing import capture_logs

from clients.control import Routes
from cluster.routing.endpoint import GATEWAY_ENDPOINT, WRITER_ENDPOINT, Endpoint
from endpoints import __main__ as process
from runtime.rpc.socket_transport import SocketTransport


@pytest.mark.parametrize(
    ("name", "handover_s", "errors"),
    [(WRITER_ENDPOINT, 600, 0), (WRITER_ENDPOINT, 0, 1), (GATEWAY_ENDPOINT, 600, 1)],
)
def test_a_writer_has_time_to_leave_the_cluster_endpoint(monkeypatch, name, handover_s, errors):
    monkeypatch.setattr(process, "_HANDOVER_S", handover_s)

    async def scene():
        endpoints = process.Endpoints(SocketTransport(), "127.0.0.1:1")
        with socket.create_server(("127.0.0.1", 0)) as writer:
            endpoints._desired = [Endpoint(name, f"127.0.0.1:{writer.getsockname()[1]}", gateway=True)]
            endpoints.gateways.take(Routes(1, endpoints._desired, []))
            for _ in range(3):
                await endpoints._listen()
        await endpoints._listen()
        endpoints._desired = []
        await endpoints._listen()

    with capture_logs() as logged:
        asyncio.run(scene())
    assert [each["event"] for each in logged] == ["endpoint.not_open"] * errors + ["endpoint.open"]
