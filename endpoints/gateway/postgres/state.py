"""The queries that capture a session's state on one server and restore it on another. Pure.

db_instance/engines/postgres/clients/session_state.py has the SQL functions.

The gateway cannot infer the state from statements, because a function can change any setting. So only a
session that has run nothing since the last capture survives a crash.

`currval` and `lastval` are restored only when a statement or function names them, because that briefly locks the
sequences. If it fails, the session closes at the point where it needs them. A statement whose columns were never
saved, because its table was locked or changed, fails after a move as if its result type had changed.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from endpoints.gateway.postgres.messages import SYNC, run
from endpoints.gateway.postgres.prepared import Prepared
from endpoints.gateway.postgres.queries import CLEAN_UP, OWN, InternalQuery, set_config
from endpoints.gateway.postgres.sql_hints import READS_SEQUENCES
from endpoints.gateway.postgres.sql_text import bare_text

_CAPTURE: Final = b"SELECT pg_catalog.sixfold_session_state($1, pg_catalog.current_setting('search_path'))"
_RESTORE_SEQUENCES: Final = b"SELECT pg_catalog.sixfold_take_sequences($1, $2)"


@dataclass(frozen=True, slots=True)
class SessionState:
    """The captured state of a session. The default is the state right after a login."""

    pin: str = ""
    """Why the session cannot move; empty if it can."""
    identity: tuple[tuple[str, str], ...] = ()
    """The session's user and its role, in this order."""
    settings: Mapping[str, str] = field(default_factory=dict)
    encoding: str = ""
    statements: tuple[Prepared, ...] = ()
    """Statements from SQL's PREPARE come first, because the others may refer to them."""
    sequences: Mapping[str, int | None] = field(default_factory=dict)
    """What currval returns, by OID. None if the session may not read it."""
    last_sequence: str = ""
    """The OID of the sequence of lastval."""
    reads_sequences: bool = False
    """Whether a prepared statement or a function of the database calls currval or lastval."""

    def after(self, earlier: "SessionState") -> "SessionState":
        """Add the sequences of earlier servers, which this one may never have received, and replace
        placeholders with their originals.
        """
        originals = {each.name: each for each in earlier.statements}
        statements = (originals.get(it.name, it) if it.is_placeholder else it for it in self.statements)
        return replace(
            self,
            statements=_in_order(statements),
            sequences={**earlier.sequences, **self.sequences},
            last_sequence=self.last_sequence or earlier.last_sequence,
        )

    def without_sequences(self) -> "SessionState":
        return replace(self, sequences={}, last_sequence="")


def capture_query(names: Iterable[bytes]) -> InternalQuery:
    """Build the query that captures the state. `names` may be custom settings."""
    return InternalQuery(run(OWN, _CAPTURE, b",".join(names)) + CLEAN_UP, 2)


def state_of(answer: bytes, user: str) -> SessionState:
    """Parse the captured state. `user` is the role that logged in."""
    captured: dict[str, Any] = json.loads(bytes.fromhex(answer.decode()))
    if captured.get("pin"):
        return SessionState(captured["pin"])
    statements = _in_order(Prepared(*row[:4]) for row in captured["statements"])
    if any(each.is_sql and b";" in bare_text(each.text.encode()).rstrip(b"; \t\r\n") for each in statements):
        return SessionState("a PREPARE that was sent together with other statements")
    identity = [("session_authorization", captured["user"])] if captured["user"] != user else []
    reads = any(READS_SEQUENCES.search(each.text.encode()) for each in statements)
    return SessionState(
        "",
        (*identity, ("role", captured["role"])),
        captured["settings"],
        captured["encoding"],
        statements,
        captured["sequences"],
        captured["last_sequence"],
        reads or captured["reads_sequences"],
    )


def _in_order(statements: Iterable[Prepared]) -> tuple[Prepared, ...]:
    return tuple(sorted(statements, key=lambda each: not each.is_sql))


def restore_query(state: SessionState) -> InternalQuery | None:
    """Build the query that restores all but the prepared statements.

    The role comes first, because the capture has shown that this role may apply all the settings.
    """
    if not state.encoding:
        return None
    settings = [*state.identity, *state.settings.items(), ("client_encoding", state.encoding)]
    return InternalQuery(b"".join(set_config(name, value) for name, value in settings) + SYNC, 1)


def sequences_query(values: Mapping[str, int | None], last: str) -> InternalQuery:
    """Build the query that restores currval and lastval. It returns `t` if the server accepted all values."""
    return InternalQuery(
        run(OWN, _RESTORE_SEQUENCES, json.dumps(values).encode(), last.encode()) + CLEAN_UP, 2
    )
