"""Limits a port's unauthenticated connections, which have their own quota and cannot displace authenticated ones.

A new connection is always accepted. At the limit, the host with the most pending connections loses its oldest one. A
flood therefore evicts only its own connections, and a client on another host has time for its handshake.

Refusing new connections could lock out members, because a member and an attacker look the same before the
handshake.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from runtime.rpc.callers import Caller

PENDING_MAX: Final = 500
PENDING_S_MAX: Final = 10.0
"""Long enough for an unauthenticated client to fetch the CA's certificate, or to learn why its token is rejected."""

PENDING_BYTES_MAX: Final = 320 * 1024
"""What a pending connection may send in all. A gRPC client is pending until its first call is handled, and by then
it may have sent the largest API record."""

TOO_MUCH_DATA: Final = "it has sent too much data without a certificate or valid token"

CloseConnection = Callable[[], None]
"""Closes a connection. The callable also identifies that connection."""

OnRefusal = Callable[[Caller, str], None]
"""A callback that receives the rejected client and the reason."""


class PendingConnections:
    """The connections of one port that have not authenticated yet, limited in number and in lifetime."""

    def __init__(
        self, on_refusal: OnRefusal = lambda who, reason: None, pending_s: float | None = None
    ) -> None:
        """`pending_s` overrides PENDING_S_MAX."""
        self._on_refusal = on_refusal
        self._pending_s = pending_s
        self._pending: dict[CloseConnection, tuple[Caller, asyncio.TimerHandle]] = {}
        self._by_host: dict[str, list[CloseConnection]] = {}
        """Each host's connections, oldest first."""

    def enter(self, end: CloseConnection, who: Caller) -> None:
        late = "it has shown no certificate or valid token in time"
        timer = asyncio.get_running_loop().call_later(
            self._pending_s or PENDING_S_MAX, self._evict, end, late
        )
        self._pending[end] = who, timer
        self._by_host.setdefault(who.host, []).append(end)
        if len(self._pending) > PENDING_MAX:
            oldest = max(self._by_host.values(), key=len)[0]
            self._evict(oldest, "too many connections without a certificate or valid token")

    @contextmanager
    def holding(self, end: CloseConnection, who: Caller) -> Iterator[None]:
        """Count a connection as pending for the duration of the block."""
        self.enter(end, who)
        try:
            yield
        finally:
            self.leave(end)

    def __contains__(self, end: CloseConnection) -> bool:
        return end in self._pending

    def leave(self, end: CloseConnection) -> None:
        """Remove a connection that has closed or authenticated. This is idempotent."""
        if end not in self._pending:
            return
        who, timer = self._pending.pop(end)
        timer.cancel()
        self._by_host[who.host].remove(end)
        if not self._by_host[who.host]:
            del self._by_host[who.host]

    def _evict(self, end: CloseConnection, reason: str) -> None:
        self._on_refusal(self._pending[end][0], reason)
        self.leave(end)
        end()
