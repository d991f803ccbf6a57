"""Checks each TCP connection that an engine accepts, before the engine reads from it.

The engine loads a library (native/preload/admission.c), which sends the accepted socket here and waits for the answer.
Without an answer it resets the connection. Afterwards the client talks to the engine directly, unless a drill
has made the instance take the connection over.
An engine that has not loaded the library cannot start (`require_library`).

A proxy in front of the engine would slow down every query. A trial login after the start, instead of
`require_library`, would leave the engine unguarded until then.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from cluster.routing.networks import contains
from runtime.logs import get_logger
from runtime.loops import until_readable
from runtime.network.addresses import is_loopback
from runtime.network.other_users import RELAYED_USER_HOST, client_host, unmapped

events = get_logger("instance")

_SOCKET: Final = "admission"
_IP_MINTTL: Final = 21
"""The option that marks another user's socket for the library. Its value 1 has no other effect."""

_ADMITTED: Final = b"\1"
_TAKEN_OVER: Final = b"\2"

_QUESTION_S: Final = 5.0
_RETRY_S: Final = 0.1


def require_library(server_socket: Path) -> None:
    """Put a placeholder, an empty directory, at the path of the server's Unix socket.

    Only the library's `bind` removes it. Without its socket, each engine exits before it accepts a client.
    """
    server_socket.unlink(missing_ok=True)
    server_socket.mkdir()


def remove_placeholders(sockets: Path) -> bool:
    """Undo `require_library` while no server is starting. Return whether there was a placeholder."""
    found = [each for each in sockets.glob("*") if each.is_dir()]
    for each in found:
        with suppress(OSError):
            each.rmdir()
    return bool(found)


class ClientAdmission:
    """Decides who reaches an instance's engine, across all its runs."""

    def __init__(self) -> None:
        self.take_over: Callable[[socket.socket, str], bool] | None = None
        """If it is set, it gets each admitted connection with the client's host, and returns True to keep it."""
        self._networks: tuple[str, ...] = ()
        self._peers: frozenset[str] = frozenset()
        self._peer_addresses: frozenset[str] = frozenset()
        self._resolving: asyncio.Task[None] | None = None
        self._refused = 0

    def allow(self, networks: tuple[str, ...], peers: Iterable[str]) -> None:
        """Admit only these networks, or everyone if there are none. `peers` are the hosts of the deployment's machines."""
        before = self._networks, self._peers
        self._networks, self._peers = networks, frozenset(peers)
        if networks and before != (networks, self._peers):
            self._resolve_peers()

    def check(self, connection: socket.socket, engine_user: int) -> bool:
        """Return whether the engine may serve this connection, and mark it if it is another user's. Raises OSError."""
        own = connection.getsockname()
        host = client_host(connection.getpeername(), own, engine_user)
        if host == RELAYED_USER_HOST:
            connection.setsockopt(socket.IPPROTO_IP, _IP_MINTTL, 1)
        is_peer = is_loopback(host) or host in (unmapped(own[0]), *self._peers, *self._peer_addresses)
        if not self._networks or is_peer or contains(self._networks, host):
            return True
        self._refused += 1
        if self._refused.bit_count() == 1:  # so that a flood cannot fill the log
            events.warning("client.refused", client=host, total=self._refused)
        self._resolve_peers()  # it may be a machine with a new address, which tries again
        return False

    def _resolve_peers(self) -> None:
        async def resolve() -> None:
            peers = None
            while peers != (peers := self._peers):
                self._peer_addresses = frozenset().union(*await asyncio.gather(*map(addresses_of, peers)))
                await asyncio.sleep(1.0)  # limits the rate of lookups

        if self._resolving is None or self._resolving.done():
            self._resolving = asyncio.create_task(resolve())

    def serve(self, sockets: str, engine_user: int) -> asyncio.Task[None]:
        """Answer the engine that has its sockets in this directory, until the task is cancelled."""
        return serve_engine(f"{sockets}/{_SOCKET}", engine_user, lambda it: self._answer_all(it, engine_user))

    async def _answer_all(self, listener: socket.socket, engine_user: int) -> None:
        while True:
            engine = await accept_engine(listener)
            # An error means that the client or the engine is gone.
            with engine, suppress(OSError), await _receive_socket(engine) as connection:
                if self.check(connection, engine_user):
                    engine.send(_TAKEN_OVER if self._is_taken_over(connection, engine_user) else _ADMITTED)

    def _is_taken_over(self, connection: socket.socket, engine_user: int) -> bool:
        if self.take_over is None:
            return False
        return self.take_over(
            connection, client_host(connection.getpeername(), connection.getsockname(), engine_user)
        )


def serve_engine(
    path: str, engine_user: int, answer_all: Callable[[socket.socket], Coroutine[Any, Any, None]]
) -> asyncio.Task[None]:
    """Answer at a Unix socket where the engine's library reaches its instance, until the task is cancelled."""
    listener = socket.socket(socket.AF_UNIX)
    listener.setblocking(False)
    with suppress(FileNotFoundError):
        os.unlink(path)
    listener.bind(path)
    os.chown(path, engine_user, -1, follow_symlinks=False)
    listener.listen()
    task = asyncio.create_task(answer_all(listener))
    task.add_done_callback(lambda _: listener.close())
    return task


async def accept_engine(listener: socket.socket) -> socket.socket:
    """Return the library's next connection, in non-blocking mode."""
    while True:
        await until_readable(listener.fileno())
        try:
            engine, _ = listener.accept()
        except OSError:  # this process has no free descriptor
            await asyncio.sleep(_RETRY_S)
        else:
            engine.setblocking(False)
            return engine


async def _receive_socket(engine: socket.socket) -> socket.socket:
    """Raises OSError."""
    async with asyncio.timeout(_QUESTION_S):
        await until_readable(engine.fileno())
    _, descriptors, _, _ = socket.recv_fds(engine, 1, 1)
    if not descriptors:
        raise ConnectionError("the engine has sent no socket")
    return socket.socket(fileno=descriptors[0])


async def addresses_of(host: str) -> set[str]:
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return set()
    return {str(each[4][0]) for each in found}
