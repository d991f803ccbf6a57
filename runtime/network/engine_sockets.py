"""Connections to engines, and the addresses of a transport.

A peer may disconnect at any time, so no function that takes a transport raises.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Literal, TypeVar

from runtime.network.addresses import is_loopback
from runtime.network.endpoint_network import is_proxy
from runtime.network.other_users import RELAYED_USER_HOST, client_host

P = TypeVar("P", bound=asyncio.Protocol)

_IP_BIND_ADDRESS_NO_PORT: Final = 24
"""Without this option, each connection from a chosen address would block a local port for a minute after it is closed."""


def client_of(transport: asyncio.BaseTransport) -> str:
    """Return the host of an accepted connection's client, for `connect_for`; empty if it is already closed.

    It is RELAYED_USER_HOST for another user of this machine.
    """
    with suppress(OSError):
        if (peer := transport.get_extra_info("peername")) and (own := transport.get_extra_info("sockname")):
            return client_host(peer, own)
    return ""


def may_connect(client: str, engine_host: str) -> bool:
    """Return False for a remote client and an engine on loopback, where it would need no password."""
    return not is_loopback(engine_host) or is_loopback(client) or is_proxy(client)


async def connect_for(client: str, protocol: Callable[[], P], host: str, port: int) -> P:
    """Connect on behalf of a client. Raises OSError.

    Another user of this machine, and a client of the container's proxy, keep their source address, so that the engine
    asks for their password.
    """
    loop = asyncio.get_running_loop()
    if not ((client == RELAYED_USER_HOST or is_proxy(client)) and is_loopback(host)):
        return (await loop.create_connection(protocol, host, port))[1]
    with socket.socket() as connection:
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.bind((client, 0))
        await loop.sock_connect(connection, (host, port))
        return (await loop.create_connection(protocol, sock=connection.dup()))[1]


def host_of(transport: asyncio.BaseTransport, end: Literal["peername", "sockname"]) -> str:
    """Return the IP address of one end, or an empty string if the connection is already closed."""
    with suppress(OSError):
        if address := transport.get_extra_info(end):
            return str(address[0])
    return ""
