"""Console authentication: one-time codes, and the sessions that they are exchanged for. All state is in
memory.

A session has two secrets, and a request needs both. Scripts cannot read the cookie, but a browser sends it to
every port of the host, including other users' servers. The proof stays in the page's storage, which is
private to this port.

The code follows the `#` of the link, so it is in no request line. The browser is started with a private file that
redirects to the link, so it is in no process list.
"""

import hashlib
import secrets
from typing import Final, NamedTuple

from cluster.security.roles import ROOT_KEY_PRINCIPAL, Principal

CODE_S: Final = 120
SESSION_S: Final = 12 * 3600
KEPT_MAX: Final = 100
"""The limit for codes, and for sessions. Beyond it, the oldest is evicted."""


class ConsoleSession(NamedTuple):
    """The two secrets of a console session."""

    cookie: str
    proof: str


class _Grant(NamedTuple):
    """The user and the expiry time of a code or a session."""

    who: Principal
    until_s: float


class ConsoleSessions:
    """The in-memory store of one-time codes and sessions."""

    def __init__(self) -> None:
        # The keys are digests, so the timing of a lookup reveals nothing about a secret.
        self._codes: dict[bytes, _Grant] = {}
        self._sessions: dict[bytes, _Grant] = {}

    def new_code(self, now_s: float, who: Principal = ROOT_KEY_PRINCIPAL) -> str:
        code = secrets.token_urlsafe(24)
        _keep(self._codes, _digest(code), _Grant(who, now_s + CODE_S))
        return code

    def begin(self, code: str, now_s: float) -> ConsoleSession | None:
        """Exchange a code for a session. Return None if the code is unknown, used or expired."""
        found = self._codes.pop(_digest(code), None)
        if found is None or found.until_s <= now_s:
            return None
        session = ConsoleSession(secrets.token_urlsafe(32), secrets.token_urlsafe(32))
        _keep(self._sessions, _digest(*session), _Grant(found.who, now_s + SESSION_S))
        return session

    def admits(self, session: ConsoleSession, now_s: float) -> Principal | None:
        """Return the user who requested the session's code, or None if the session is invalid."""
        found = self._sessions.get(_digest(*session))
        return found.who if found and found.until_s > now_s else None

    def end(self, session: ConsoleSession) -> None:
        self._sessions.pop(_digest(*session), None)


def _digest(*texts: str) -> bytes:
    return hashlib.sha256(ascii(texts).encode()).digest()


def _keep(kept: dict[bytes, _Grant], digest: bytes, new: _Grant) -> None:
    kept[digest] = new
    if len(kept) > KEPT_MAX:
        del kept[next(iter(kept))]
