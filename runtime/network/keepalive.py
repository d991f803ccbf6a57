"""TCP keepalive, which closes an idle connection whose peer has crashed, or has given up during a partition.

A peer may disconnect at any time, so these functions do not raise. TCP_USER_TIMEOUT is not set, because it would also
disconnect a client that pauses while it reads a large result.
"""

import asyncio
import socket
from contextlib import suppress
from typing import Final, NamedTuple


class _Probes(NamedTuple):
    """When the kernel probes an idle connection, and after how many unanswered probes it gives up."""

    idle_s: int
    interval_s: int
    tries: int


_USUAL: Final = _Probes(60, 20, 12)
_FAST: Final = _Probes(5, 2, 5)


def enable_keepalive(transport: asyncio.BaseTransport) -> None:
    """Detect a lost client within minutes. With Linux's defaults, that takes over two hours."""
    _enable(transport, _USUAL)


def enable_fast_keepalive(transport: asyncio.BaseTransport) -> None:
    """Detect the loss of an instance's machine within seconds. A client's own probes reach only this process."""
    _enable(transport, _FAST)


def _enable(transport: asyncio.BaseTransport, probes: _Probes) -> None:
    with suppress(OSError):  # also for a Unix socket
        if not transport.is_closing() and (connection := transport.get_extra_info("socket")):
            enable_socket_keepalive(connection, probes)


def enable_socket_keepalive(connection: socket.socket, probes: _Probes = _FAST) -> None:
    with suppress(OSError):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, probes.idle_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, probes.interval_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes.tries)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
