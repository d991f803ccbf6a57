"""Routes a cancel request to the instance that runs the query. Pure.

A PostgreSQL client cancels through a new connection, with its session's secret key.
- A plain request goes to every instance that has a session. An instance ignores an unknown key.
- A request inside TLS looks like any new connection, and cannot be copied. The relay therefore guesses: while
  a client host waits for a response inside TLS, its new connections go to the instance that it waits for. A
  wrong guess cancels nothing.

A MySQL client logs in through a new connection and sends KILL QUERY, so the relay guesses for every MySQL
session.
"""

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from cluster.routing.endpoint import Target
from endpoints.gateway.postgres.messages import ASKS_FOR_GSS, ASKS_FOR_TLS, CANCEL, OPENING

_CANCEL_SIZES: Final = range(16, 12 + 256 + 1)
"""A key has 4 bytes; since PostgreSQL 18 up to 256."""

ASKS_FOR_ENCRYPTION: Final = (OPENING.pack(8, ASKS_FOR_TLS), OPENING.pack(8, ASKS_FOR_GSS))
"""SSLRequest and GSSENCRequest. If the server declines, the client continues in plain text."""

TLS_HANDSHAKE: Final = b"\x16"

SLOW_S: Final = 0.1
"""Shorter waits do not affect routing, so that logins and quick queries do not disturb load balancing."""

UNEVEN_MAX: Final = 4
"""A guess may give an instance this many more sessions of one client host than the load balancer's choice
has.
"""


class StartupParser:
    """A parser that detects a cancel request or a TLS handshake in a client's first bytes."""

    def __init__(self) -> None:
        self.is_over = False
        self.hides_cancel_requests = False
        """Whether the client's cancel requests look like any new connection."""
        self.cancel_request = b""
        self._held = b""
        self._has_begun = False

    def on_server_data(self) -> None:
        """Stop parsing if the server sent first, which only MySQL does."""
        if not self._has_begun:
            self.is_over = self.hides_cancel_requests = True

    def receive(self, data: bytes) -> bytes:
        """Return the bytes to forward. A cancel request, or a possible prefix of one, is withheld."""
        data, self._has_begun = self._held + data, True
        at = 0
        while data.startswith(ASKS_FOR_ENCRYPTION, at):
            at += OPENING.size
        self._held = data[at:]
        if len(self._held) < OPENING.size:
            return data[:at]
        size, code = OPENING.unpack_from(self._held)
        if code != CANCEL or size not in _CANCEL_SIZES:
            self.is_over, self._held = True, b""
            self.hides_cancel_requests = data.startswith(TLS_HANDSHAKE, at)
            return data
        if len(self._held) >= size:
            self.is_over, self.cancel_request = True, self._held[:size]
        return data[:at]


@dataclass(frozen=True, slots=True)
class Session:
    """A connection of a client whose cancel requests the relay cannot recognize."""

    instance: str
    waited_s: float
    """How long the client has been waiting for a response; 0 if it is not waiting."""


def prefer_awaited(targets: list[Target], sessions: Collection[Session]) -> list[Target]:
    """Move the instance that a client host has waited for longest to the front.

    `sessions` are that host's.
    """
    longest = max(sessions, key=lambda each: each.waited_s, default=None)
    if not targets or longest is None or longest.waited_s < SLOW_S:
        return targets
    counts = Counter(each.instance for each in sessions)
    if counts[longest.instance] - counts[targets[0].id] >= UNEVEN_MAX:
        return targets
    return sorted(targets, key=lambda each: each.id != longest.instance)
