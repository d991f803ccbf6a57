"""The API's port accepts HTTPS with the machine's certificate, and HTTP."""

import asyncio
import socket
import ssl
from http.client import HTTPConnection, HTTPSConnection

import pytest

from api.control_client import ControlClient
from api.server.web_server import serve_until
from runtime.aws.signature import ensure_access_key, read_access_key
from runtime.rpc.socket_transport import SocketTransport
from runtime.tls.certificates import bootstrap_ca
from runtime.tls.directory import Tls


def _pages(connection):
    """Fetch two pages over one connection."""
    try:
        return [connection.request("GET", "/") or connection.getresponse().read() for _ in range(2)]
    finally:
        connection.close()


async def test_https_beside_http(tmp_path):
    bootstrap_ca(tmp_path, "m1", ["127.0.0.1"])
    ensure_access_key(tmp_path / "keys")
    tls, stopping, listener = Tls.load(tmp_path), asyncio.Event(), socket.create_server(("127.0.0.1", 0))
    address = listener.getsockname()
    plane = ControlClient(SocketTransport(tls), f"127.0.0.1:{address[1]}", tmp_path)
    serving = asyncio.create_task(
        serve_until(stopping, listener, plane, read_access_key(tmp_path / "keys"), tls)
    )
    checks = ssl.create_default_context(cadata=tls.authority)
    checks.verify_flags |= ssl.VERIFY_X509_STRICT
    checks.set_alpn_protocols(["h2", "http/1.1"])
    try:
        with pytest.raises(ssl.SSLCertVerificationError):
            await asyncio.to_thread(_pages, HTTPSConnection(*address, timeout=20))
        secure = await asyncio.to_thread(_pages, HTTPSConnection(*address, timeout=20, context=checks))
        assert secure == await asyncio.to_thread(_pages, HTTPConnection(*address, timeout=20))
        assert b"<title>" in secure[1]
    finally:
        stopping.set()
        await serving
