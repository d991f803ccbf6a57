"""The state that a cluster's PostgreSQL sessions share at a gateway."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Final

from clients.instance import ask_login
from cluster.routing.endpoint import Target
from endpoints.gateway.cluster_proxy import ClusterProxy, PinState
from endpoints.gateway.connection import connect_to_engine
from endpoints.gateway.login_rules import LoginRulesCache
from endpoints.gateway.postgres.messages import CANCEL, OPENING
from endpoints.gateway.tls import GatewayTls
from runtime.rpc.transport import Transport
from volume.errors import VolumeError
from volume.limits import CALL_TIMEOUT_S

_FRESH_S: Final = 1.0
_CROWDED: Final = 0.8
"""A fraction of max_connections. Above it, idle sessions release their server connections at once."""
_CAPTURES_PER_TICK: Final = 4
"""Capturing a session's state costs the writer some milliseconds, so captures are rate-limited."""
_LOGINS_MAX: Final = 32
"""The limit on concurrent logins, each of which makes the writer start a process."""


class SharedState(LoginRulesCache):
    """The shared state of one cluster's sessions: login rules, cancel keys and the writer's
    connection usage.
    """

    def __init__(self, proxy: ClusterProxy, tls: GatewayTls, transport: Transport) -> None:
        super().__init__(proxy, transport)
        self.tls: Final = tls
        self.logins: Final = asyncio.Semaphore(_LOGINS_MAX)
        self.cancellers: Final[dict[bytes, Callable[[str], Awaitable[None]]]] = {}
        """Cancel functions by the client's cancel key. Their argument is the request's source address."""
        self._refused_s = self._turn_s = -_FRESH_S
        self._captures = 0

    async def verifier(self, writer: Target, user: str) -> str:
        """Fetch the role's SCRAM verifier from the writer's instance. Raises OSError."""
        try:
            return (await ask_login(self._transport, writer.address, user, CALL_TIMEOUT_S)).verifier
        except VolumeError as error:
            raise ConnectionError(str(error)) from error

    def note_full(self) -> None:
        """Record that the writer had no free connection slot. Other gateways and direct clients use slots
        too.
        """
        self._refused_s = asyncio.get_running_loop().time()

    def is_crowded(self, now_s: float) -> bool:
        used = self.proxy.count(PinState.ATTACHED) + self.proxy.count(PinState.PINNED)
        return now_s < self._refused_s + _FRESH_S or bool(
            self.rules and used > _CROWDED * self.rules.max_connections
        )

    def may_capture(self, now_s: float) -> bool:
        """Return whether the rate limit allows one more state capture in this tick, and count it."""
        if now_s != self._turn_s:
            self._turn_s, self._captures = now_s, 0
        self._captures += 1
        return self._captures <= _CAPTURES_PER_TICK


async def send_cancel(writer: Target, key: bytes, client_host: str) -> None:
    """Send a cancel request, and return when the writer has processed it (it closes the connection) or is
    unreachable.
    """
    with suppress(OSError):
        async with asyncio.timeout(CALL_TIMEOUT_S):
            with closing(await connect_to_engine(writer.sql, client_host)) as server:
                server.write(OPENING.pack(OPENING.size + len(key), CANCEL) + key)
                await server.read(1)
