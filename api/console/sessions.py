"""Who may use the console: one-time codes, and the sessions that they become. All of it lives in memory.

A session has two secrets, and a request needs both. Scripts cannot read the cookie. But a browser sends the cookie to
every port of the host, so to other users' servers, too. The proof stays in the page's storage, which only this port has.
"""

import hashlib
import secrets
from typing import Final, NamedTuple

CODE_S: Final = 120
SESSION_S: Final = 12 * 3600
KEPT_MAX: Final = 100
"""Of codes, and of sessions. One more ends the oldest."""


class ConsoleSession(NamedTuple):
    cookie: str
    proof: str


class ConsoleSessions:
    def __init__(self) -> None:
        # When each ends, by its digest: the time of a look-up then tells nothing about a secret.
        self._codes: dict[bytes, float] = {}
        self._sessions: dict[bytes, float] = {}

    def new_code(self, now_s: float) -> str:
        code = secrets.token_urlsafe(24)
        _keep(self._codes, _digest(code), now_s + CODE_S)
        return code

    def begin(self, code: str, now_s: float) -> ConsoleSession | None:
        """None if the code is unknown, used or too old."""
        if self._codes.pop(_digest(code), now_s) <= now_s:
            return None
        session = ConsoleSession(secrets.token_urlsafe(32), secrets.token_urlsafe(32))
        _keep(self._sessions, _digest(*session), now_s + SESSION_S)
        return session

    def admits(self, session: ConsoleSession, now_s: float) -> bool:
        return self._sessions.get(_digest(*session), now_s) > now_s

    def end(self, session: ConsoleSession) -> None:
        self._sessions.pop(_digest(*session), None)


def _digest(*texts: str) -> bytes:
    return hashlib.sha256(ascii(texts).encode()).digest()


def _keep(kept: dict[bytes, float], digest: bytes, until_s: float) -> None:
    kept[digest] = until_s
    if len(kept) > KEPT_MAX:
        del kept[next(iter(kept))]
