"""Room for the connections of a port whose callers have not proved who they are. They take none from those that have.

A new connection always gets in. If the lobby is full, the host with the most connections loses its oldest one. So a flood
pushes out only itself, and a caller from another host has the time for its handshake.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from runtime.rpc.callers import Caller

PENDING_MAX: Final = 500
STAY_S_MAX: Final = 10.0
"""Enough for a stranger to ask for the authority's certificate, or to be told why its token is refused."""

End = Callable[[], None]
"""Ends a connection. It also stands for that connection."""

OnRefusal = Callable[[Caller, str], None]
"""Is told who was refused, and why."""


class PendingConnections:
    def __init__(self, on_refusal: OnRefusal = lambda who, reason: None, stay_s: float | None = None) -> None:
        """`stay_s` replaces STAY_S_MAX."""
        self._on_refusal = on_refusal
        self._stay_s = stay_s
        self._pending: dict[End, tuple[Caller, asyncio.TimerHandle]] = {}
        self._by_host: dict[str, list[End]] = {}
        """The oldest first."""

    def enter(self, end: End, who: Caller) -> None:
        late = "it has shown no certificate or valid token in time"
        timer = asyncio.get_running_loop().call_later(self._stay_s or STAY_S_MAX, self._evict, end, late)
        self._pending[end] = who, timer
        self._by_host.setdefault(who.host, []).append(end)
        if len(self._pending) > PENDING_MAX:
            oldest = max(self._by_host.values(), key=len)[0]
            self._evict(oldest, "too many connections without a certificate or valid token")

    @contextmanager
    def holding(self, end: End, who: Caller) -> Iterator[None]:
        """Keep a connection in the lobby for the length of the block."""
        self.enter(end, who)
        try:
            yield
        finally:
            self.leave(end)

    def __contains__(self, end: End) -> bool:
        return end in self._pending

    def leave(self, end: End) -> None:
        """The connection has ended, or its caller is known now. Safe to repeat."""
        if end not in self._pending:
            return
        who, timer = self._pending.pop(end)
        timer.cancel()
        self._by_host[who.host].remove(end)
        if not self._by_host[who.host]:
            del self._by_host[who.host]

    def _evict(self, end: End, reason: str) -> None:
        self._on_refusal(self._pending[end][0], reason)
        self.leave(end)
        end()
