"""Who may use the console: one-time codes, and the sessions that they become. All of it lives in memory.

A session has two secrets, and a request needs both. Scripts cannot read the cookie. But a browser sends the cookie to
every port of the host, so to other users' servers, too. The proof stays in the page's storage, which only this port has.
"""

import hashlib
import secrets
from typing import Final, NamedTuple

from volume.rights import KEY_HOLDER, Who

CODE_S: Final = 120
SESSION_S: Final = 12 * 3600
KEPT_MAX: Final = 100
"""Of codes, and of sessions. One more ends the oldest."""


class ConsoleSession(NamedTuple):
    cookie: str
    proof: str


class _Pass(NamedTuple):
    who: Who
    until_s: float


class ConsoleSessions:
    def __init__(self) -> None:
        # By their digests: the time of a look-up then tells nothing about a secret.
        self._codes: dict[bytes, _Pass] = {}
        self._sessions: dict[bytes, _Pass] = {}

    def new_code(self, now_s: float, who: Who = KEY_HOLDER) -> str:
        code = secrets.token_urlsafe(24)
        _keep(self._codes, _digest(code), _Pass(who, now_s + CODE_S))
        return code

    def begin(self, code: str, now_s: float) -> ConsoleSession | None:
        """None if the code is unknown, used or too old."""
        found = self._codes.pop(_digest(code), None)
        if found is None or found.until_s <= now_s:
            return None
        session = ConsoleSession(secrets.token_urlsafe(32), secrets.token_urlsafe(32))
        _keep(self._sessions, _digest(*session), _Pass(found.who, now_s + SESSION_S))
        return session

    def admits(self, session: ConsoleSession, now_s: float) -> Who | None:
        """The person who has asked for the session's code."""
        found = self._sessions.get(_digest(*session))
        return found.who if found and found.until_s > now_s else None

    def end(self, session: ConsoleSession) -> None:
        self._sessions.pop(_digest(*session), None)


def _digest(*texts: str) -> bytes:
    return hashlib.sha256(ascii(texts).encode()).digest()


def _keep(kept: dict[bytes, _Pass], digest: bytes, new: _Pass) -> None:
    kept[digest] = new
    if len(kept) > KEPT_MAX:
        del kept[next(iter(kept))]
