"""Emulates a failed transaction for a client whose writer was lost inside a transaction. Pure.

If the connection simply closed, psql and many pools would reconnect and commit only the second half of the
transaction.
"""

import re
from typing import Final

from endpoints.gateway.postgres.messages import HEAD, error, message, ready
from endpoints.gateway.postgres.sql_text import bare_text

_ENDS: Final = re.compile(
    rb"\s*(?:(rollback|abort)|commit|end)(?:\s+(?:work|transaction))?[\s;]*\0", re.IGNORECASE
)
_LOST: Final = error("08006", "the writer was lost, and this transaction with it")
_IGNORED: Final = error(
    "25P02", "current transaction is aborted, commands ignored until end of transaction block"
)
_ROLLED_BACK: Final = message(b"C", b"ROLLBACK\0")
UNKNOWN: Final = "the writer was lost: it is unknown whether this request has taken effect"


class FailedTransaction:
    """A state machine that responds to a client as a server does in an aborted transaction."""

    def __init__(self, waiting: int, is_open: bool) -> None:
        """The arguments are those of the ProtocolState when the writer was lost."""
        unknown = error("08007", UNKNOWN)
        self.first_response: Final = (unknown + ready(b"E")) * waiting + unknown * is_open
        self.is_over = False
        """Whether the client has ended the transaction, so that the session must be closed."""
        self._has_reported = bool(self.first_response)
        self._skips = is_open
        """Whether messages are discarded until the next Sync."""
        self._ending: bytes | None = None
        """The name of a prepared statement that ends the transaction."""
        self._has_ended = False

    def answer(self, whole: bytes) -> bytes:
        kind, body = whole[:1], whole[HEAD.size :]
        if kind == b"S":
            self._skips, self.is_over = False, self._has_ended
            return ready(b"I" if self._has_ended else b"E")
        if self._skips or kind in b"dcfH":
            return b""
        if kind in b"QF":
            if kind == b"Q" and self._ends(body):
                self.is_over = True
                return _ROLLED_BACK + ready(b"I")
            return b"" if self.is_over else self._refusal() + ready(b"E")
        if reply := self._answer_extended(kind, body):
            return reply
        self._skips = True
        return b"" if self.is_over else self._refusal()

    def _answer_extended(self, kind: bytes, body: bytes) -> bytes:
        """Return the response to an extended protocol message, or empty bytes if it is refused."""
        first, _, rest = body.partition(b"\0")
        if kind == b"C":
            return message(b"3")
        if kind == b"P" and self._ends(rest):
            self._ending = first
            return message(b"1")
        if self._ending is None or self._has_ended:
            return b""
        if kind == b"B" and rest.partition(b"\0")[0] == self._ending:
            return message(b"2")
        if kind == b"D":
            return (message(b"t", bytes(2)) if first[:1] == b"S" else b"") + message(b"n")
        self._has_ended = kind == b"E"
        return _ROLLED_BACK if self._has_ended else b""

    def _ends(self, text: bytes) -> bool:
        """Return whether the statement ends the transaction and may be acknowledged.

        Drivers treat any response to COMMIT as success, so a client that has not yet seen an error gets no
        response.
        """
        found = _ENDS.match(bare_text(text))
        if found and not found[1] and not self._has_reported:
            self.is_over = True
            return False
        return found is not None

    def _refusal(self) -> bytes:
        has_reported, self._has_reported = self._has_reported, True
        return _IGNORED if has_reported else _LOST
