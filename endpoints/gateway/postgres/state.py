"""The queries that capture a session's state on one server and restore it on another. Pure.

db_instance/engines/postgres/clients/session_state.py has the SQL functions. Text is sent as hexadecimal UTF-8,
because the session may use any encoding. The queries use a named statement, which preserves the session's
unnamed one.

After a schema change, a prepared statement may be *stale*: the next server cannot prepare it, or it has other
columns there. PostgreSQL keeps such a statement and fails only its use. The next server therefore gets a
placeholder of the same name, which fails when it is used. The placeholder's error quotes the error that the
client gets instead.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from endpoints.gateway.postgres.messages import HEAD, SYNC, close, message, parse, run
from endpoints.gateway.postgres.sql_hints import READS_SEQUENCES
from endpoints.gateway.postgres.sql_text import bare_text

_OWN: Final = b"sixfold gateway"
_TEXT: Final = b"pg_catalog.convert_from(pg_catalog.decode($%d, 'hex'), 'UTF8')"
_CAPTURE: Final = b"SELECT pg_catalog.sixfold_session_state($1, pg_catalog.current_setting('search_path'))"
_SET: Final = b"SELECT pg_catalog.set_config(%s, %s, false) IS NULL" % (_TEXT % 1, _TEXT % 2)
_RESTORE_SEQUENCES: Final = b"SELECT pg_catalog.sixfold_take_sequences($1, $2)"
_OWN_PATH: Final = b"SELECT pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true) IS NULL"
_STATEMENTS: Final = (
    b"SELECT encode(convert_to(coalesce(jsonb_agg(jsonb_build_array("
    b"name, statement, from_sql, parameter_types::oid[]::bigint[], to_jsonb(it) -> 'result_types'"
    b") ORDER BY name), '[]')::text, 'UTF8'), 'hex') FROM pg_prepared_statement() AS it WHERE name <> '%s'"
    % _OWN
)
"""Returns the same list of statements as _CAPTURE, which costs a new server process several times as much."""
_CLEAN_UP: Final = SYNC + close(_OWN) + SYNC
"""After an error, the server skips everything up to the Sync."""

_IN_UTF8: Final = b"SELECT pg_catalog.set_config('client_encoding', 'UTF8', true) IS NULL"

_STALE_MARK: Final = "sixfold gateway: stale prepared statement"
_PLACEHOLDER_START: Final = f"SELECT '{_STALE_MARK} "
_QUOTED_ERROR: Final = re.compile(rb"\0C22P02\0M[^\0]*%s ((?:[0-9a-f]{2})*)" % _STALE_MARK.encode())
_OTHER_COLUMNS: Final = (
    b"SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0RRevalidateCachedQuery\0\0"
)
"""On this error, drivers prepare a statement again. asyncpg, JDBC and Rails recognise it by the routine's
name.
"""
_UNDEFINED_OBJECT: Final = (b"\0C42", b"\0C3F")
"""The SQLSTATE classes for missing objects. Other errors, such as a lock timeout, may be transient."""

_BORROWS_COLUMNS: Final = re.compile(rb"\s*(?:execute|fetch)\b", re.IGNORECASE)


class InternalQuery(NamedTuple):
    """One of the gateway's own queries: its messages, and the number of ReadyForQuery responses to expect."""

    messages: bytes
    requests: int


class Prepared(NamedTuple):
    """A prepared statement, as in pg_prepared_statements."""

    name: str
    text: str
    is_sql: bool
    """Whether SQL's PREPARE created it. The text then includes the PREPARE."""
    types: list[int]
    results: list[str] | None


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
        statements = (originals.get(it.name, it) if is_placeholder(it) else it for it in self.statements)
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
    return InternalQuery(run(_OWN, _CAPTURE, b",".join(names)) + _CLEAN_UP, 2)


def state_of(answer: bytes, user: str) -> SessionState:
    """Parse the captured state. `user` is the role that logged in."""
    captured: dict[str, Any] = json.loads(bytes.fromhex(answer.decode()))
    if captured.get("pin"):
        return SessionState(captured["pin"])
    statements = _all_prepared(captured["statements"])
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


def statements_query() -> InternalQuery:
    return InternalQuery(run(_OWN, _OWN_PATH) + run(_OWN, _STATEMENTS) + _CLEAN_UP, 2)


def statements_of(answer: bytes) -> tuple[Prepared, ...]:
    return _all_prepared(json.loads(bytes.fromhex(answer.decode())))


def _all_prepared(rows: list[list[Any]]) -> tuple[Prepared, ...]:
    return _in_order(map(_prepared, rows))


def _in_order(statements: Iterable[Prepared]) -> tuple[Prepared, ...]:
    return tuple(sorted(statements, key=lambda each: not each.is_sql))


def _prepared(row: list[Any]) -> Prepared:
    """Parse one statement. EXECUTE and FETCH take their columns from a statement or cursor that may be gone,
    and the server never checks those.
    """
    found = Prepared(*row)
    return found._replace(results=None) if _BORROWS_COLUMNS.match(bare_text(found.text.encode())) else found


def restore_query(state: SessionState) -> InternalQuery | None:
    """Build the query that restores all but the prepared statements.

    The role comes first, because the capture has shown that this role may apply all the settings.
    """
    if not state.encoding:
        return None
    settings = [*state.identity, *state.settings.items(), ("client_encoding", state.encoding)]
    return InternalQuery(b"".join(_set(name, value) for name, value in settings) + SYNC, 1)


def prepare_query(statements: Iterable[Prepared]) -> InternalQuery:
    """Build the query that prepares the statements, replacing any of the same name, up to the
    first failure.
    """
    steps = (close(each.name.encode()) + _prepare(each) for each in statements)
    return InternalQuery(run(_OWN, _IN_UTF8) + b"".join(steps) + _CLEAN_UP, 2)


def stale_among(wanted: Iterable[Prepared], present: Iterable[Prepared]) -> list[Prepared]:
    """The wanted statements that the server lacks, or whose columns differ there."""
    results = {each.name: each.results for each in present}
    return [each for each in wanted if each.name not in results or results[each.name] != each.results]


def placeholder_for(statement: Prepared, error: bytes) -> Prepared:
    """Build a stale statement's placeholder. `error` is why preparing it failed, or empty if only its columns
    differ.
    """
    quoted = error[HEAD.size :] if any(each in error for each in _UNDEFINED_OBJECT) else b""
    text = f"{_PLACEHOLDER_START}{quoted.hex()}'::pg_catalog.text::pg_catalog.int4"
    return statement._replace(text=text, is_sql=False)


def is_placeholder(statement: Prepared) -> bool:
    return statement.text.startswith(_PLACEHOLDER_START)


def original_error(error: bytes) -> bytes:
    """The error that the client gets in place of a placeholder's; empty for any other error."""
    found = _QUOTED_ERROR.search(error)
    return message(b"E", bytes.fromhex(found[1].decode()) or _OTHER_COLUMNS) if found else b""


def _set(name: str, value: str) -> bytes:
    return run(_OWN, _SET, name.encode().hex().encode(), value.encode().hex().encode())


def _prepare(statement: Prepared) -> bytes:
    if statement.is_sql:
        return run(_OWN, statement.text.encode())
    return parse(statement.name.encode(), statement.text.encode(), statement.types)


def sequences_query(values: Mapping[str, int | None], last: str) -> InternalQuery:
    """Build the query that restores currval and lastval. It returns `t` if the server accepted all values."""
    return InternalQuery(
        run(_OWN, _RESTORE_SEQUENCES, json.dumps(values).encode(), last.encode()) + _CLEAN_UP, 2
    )
