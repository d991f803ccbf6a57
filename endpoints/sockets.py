"""Socket addresses and options of a transport. A peer may disconnect at any time, so no function raises."""

import asyncio
import socket
from contextlib import suppress
from typing import Final, Literal

_PROBES: Final = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 5}


def host_of(transport: asyncio.BaseTransport, end: Literal["peername", "sockname"]) -> str:
    """Return the IP address of one end, or an empty string if the connection is already closed."""
    with suppress(OSError):
        if address := transport.get_extra_info(end):
            return str(address[0])
    return ""


def enable_keepalive(transport: asyncio.BaseTransport) -> None:
    """Enable TCP keepalive with the system's default intervals."""
    _set(transport, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)


def enable_fast_keepalive(transport: asyncio.BaseTransport) -> None:
    """Enable TCP keepalive that detects the loss of an instance's machine within seconds. A client's own
    probes reach only this process.
    """
    enable_keepalive(transport)
    for option, value in _PROBES.items():
        _set(transport, socket.IPPROTO_TCP, option, value)


def _set(transport: asyncio.BaseTransport, level: int, option: int, value: int) -> None:
    with suppress(OSError):
        if not transport.is_closing() and (connection := transport.get_extra_info("socket")):
            connection.setsockopt(level, option, value)
