"""The state of a session: how to ask a server for it, and how to give it to another server. Pure.

db_instance/engines/postgres/session_state.py has the SQL functions. Texts travel as hexadecimal UTF-8, because the session
may use any encoding. The questions use a named statement, so the session's unnamed one stays.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from endpoints.gateway.postgres.clues import READS_SEQUENCES
from endpoints.gateway.postgres.messages import SYNC, close, parse, run

_OWN: Final = b"sixfold gateway"
_TEXT: Final = b"pg_catalog.convert_from(pg_catalog.decode($%d, 'hex'), 'UTF8')"
_ASK: Final = b"SELECT pg_catalog.sixfold_session_state($1, pg_catalog.current_setting('search_path'))"
_SET: Final = b"SELECT pg_catalog.set_config(%s, %s, false) IS NULL" % (_TEXT % 1, _TEXT % 2)
_GIVE: Final = b"SELECT pg_catalog.sixfold_take_sequences($1, $2)"
_OWN_PATH: Final = b"SELECT pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true) IS NULL"
_STATEMENTS: Final = (
    b"SELECT encode(convert_to(coalesce(jsonb_agg(jsonb_build_array("
    b"name, statement, from_sql, parameter_types::oid[]::bigint[], to_jsonb(it) -> 'result_types'"
    b") ORDER BY name), '[]')::text, 'UTF8'), 'hex') FROM pg_prepared_statement() AS it WHERE name <> '%s'"
    % _OWN
)
"""The same list as in the answer to _ASK, which costs a new server process several times as much."""
_CLEAN_UP: Final = SYNC + close(_OWN) + SYNC
"""After an error, the server skips everything up to the Sync."""

_BORROWS_COLUMNS: Final = re.compile(r"\s*(?:execute|fetch)\b", re.IGNORECASE)


class Question(NamedTuple):
    messages: bytes
    requests: int


class Prepared(NamedTuple):
    name: str
    text: str
    is_sql: bool
    """PREPARE has made it, and is part of the text."""
    types: list[int]
    results: list[str] | None


@dataclass(frozen=True, slots=True)
class SessionState:
    """The default is the state right after a login."""

    pin: str = ""
    """Why the session cannot move; empty if it can."""
    identity: tuple[tuple[str, str], ...] = ()
    """The session's user and its role, in this order."""
    settings: Mapping[str, str] = field(default_factory=dict)
    encoding: str = ""
    statements: tuple[Prepared, ...] = ()
    """Those of PREPARE come first, because the others may name them."""
    sequences: Mapping[str, int | None] = field(default_factory=dict)
    """What currval returns, by OID. None if the session may not read it."""
    last_sequence: str = ""
    """The OID of the sequence of lastval."""
    reads_sequences: bool = False
    """A prepared statement, or a function of the database, calls currval or lastval."""

    def after(self, earlier: "SessionState") -> "SessionState":
        """With the sequences of earlier servers, which this server may never have got."""
        last = self.last_sequence or earlier.last_sequence
        return replace(self, sequences={**earlier.sequences, **self.sequences}, last_sequence=last)

    def without_sequences(self) -> "SessionState":
        return replace(self, sequences={}, last_sequence="")


def asking(names: Iterable[bytes]) -> Question:
    """`names`: what may be custom settings."""
    return Question(run(_OWN, _ASK, b",".join(names)) + _CLEAN_UP, 2)


def state_of(answer: bytes, user: str) -> SessionState:
    """`user`: who has logged in."""
    told: dict[str, Any] = json.loads(bytes.fromhex(answer.decode()))
    if told.get("pin"):
        return SessionState(told["pin"])
    statements = _all_prepared(told["statements"])
    if any(each.is_sql and ";" in each.text.rstrip("; \t\r\n") for each in statements):
        return SessionState("a PREPARE that was sent together with other statements")
    identity = [("session_authorization", told["user"])] if told["user"] != user else []
    reads = any(READS_SEQUENCES.search(each.text.encode()) for each in statements)
    return SessionState(
        "",
        (*identity, ("role", told["role"])),
        told["settings"],
        told["encoding"],
        statements,
        told["sequences"],
        told["last_sequence"],
        reads or told["reads_sequences"],
    )


def asking_for_statements() -> Question:
    return Question(run(_OWN, _OWN_PATH) + run(_OWN, _STATEMENTS) + _CLEAN_UP, 2)


def statements_of(answer: bytes) -> tuple[Prepared, ...]:
    return _all_prepared(json.loads(bytes.fromhex(answer.decode())))


def _all_prepared(rows: list[list[Any]]) -> tuple[Prepared, ...]:
    return tuple(sorted(map(_prepared, rows), key=lambda each: not each.is_sql))


def _prepared(row: list[Any]) -> Prepared:
    """EXECUTE and FETCH have the columns of a statement or a cursor that may be gone. The server never checks those."""
    found = Prepared(*row)
    return found._replace(results=None) if _BORROWS_COLUMNS.match(found.text) else found


def restoring(state: SessionState) -> Question | None:
    """The role comes first: the question has shown that this role may make all the settings."""
    if not state.encoding:
        return None
    settings = [*state.identity, *state.settings.items(), ("client_encoding", "UTF8")]
    steps = [_set(name, value) for name, value in settings]
    # The settings may change how transactions begin, and a prepared statement may be any command.
    steps += [SYNC, *map(_prepare, state.statements), _set("client_encoding", state.encoding), SYNC]
    return Question(b"".join(steps), 2)


def _set(name: str, value: str) -> bytes:
    return run(_OWN, _SET, name.encode().hex().encode(), value.encode().hex().encode())


def _prepare(statement: Prepared) -> bytes:
    if statement.is_sql:
        return run(_OWN, statement.text.encode())
    return parse(statement.name.encode(), statement.text.encode(), statement.types)


def giving_sequences(values: Mapping[str, int | None], last: str) -> Question:
    """The answer is `t` if the server has taken them all."""
    return Question(run(_OWN, _GIVE, json.dumps(values).encode(), last.encode()) + _CLEAN_UP, 2)
