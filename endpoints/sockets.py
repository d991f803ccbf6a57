"""Questions and options for the socket below a transport. A peer may end the connection at any moment, so none of them fails."""

import asyncio
import socket
from contextlib import suppress
from typing import Final, Literal

_PROBES: Final = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 5}


def host_of(transport: asyncio.BaseTransport, end: Literal["peername", "sockname"]) -> str:
    """The IP address of one end; empty if the connection has ended too soon."""
    with suppress(OSError):
        if address := transport.get_extra_info(end):
            return str(address[0])
    return ""


def keep_alive(transport: asyncio.BaseTransport) -> None:
    """Probe a silent peer as rarely as the system does by default."""
    _set(transport, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def keep_probing(transport: asyncio.BaseTransport) -> None:
    """Notice within seconds that an instance's machine is gone. A client's own probes end at this process."""
    keep_alive(transport)
    for option, value in _PROBES.items():
        _set(transport, socket.IPPROTO_TCP, option, value)


def _set(transport: asyncio.BaseTransport, level: int, option: int, value: int) -> None:
    with suppress(OSError):
        if not transport.is_closing() and (connection := transport.get_extra_info("socket")):
            connection.setsockopt(level, option, value)
