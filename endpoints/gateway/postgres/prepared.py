"""A session's prepared statements, and the queries that prepare them on another server. Pure.

A statement is prepared again with the settings that gave its literals their meaning. After a schema change, it
may be *stale*: the next server cannot prepare it, or it has other parameters or columns there. PostgreSQL keeps
such a statement and fails only its use. The next server therefore gets a placeholder of the same name, which
fails when it is used. The placeholder's error quotes the error that the client gets instead.
"""

import re
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from endpoints.gateway.postgres.messages import HEAD, SYNC, close, message, parse, run
from endpoints.gateway.postgres.queries import CLEAN_UP, OWN, InternalQuery, set_config
from endpoints.gateway.postgres.sql_text import bare_text

PARSE_SETTINGS: Final = frozenset(
    ("client_encoding", "standard_conforming_strings", "DateStyle", "IntervalStyle", "TimeZone")
)
"""The settings that determine the meaning of a statement's text. The server reports each change of them."""

_BEFORE_DESCRIBE: Final = (
    b"SELECT pg_catalog.set_config('client_encoding', 'UTF8', true),"
    b" pg_catalog.set_config('lock_timeout', $1, true) AS sixfold_session_state"
)
_HAS_OWN_COLUMNS: Final = re.compile(
    rb"[\s;(]*(?:select|with|values|table|insert|update|delete|merge|call|prepare)\b", re.IGNORECASE
)
"""EXECUTE and FETCH take their columns from a statement or cursor that may be gone, and must not be described."""
_COLUMN: Final = re.compile(rb"([^\0]*\0).{6}(.{10}).{2}", re.DOTALL)
"""A column of a RowDescription. The groups are its name and its type; PostgreSQL ignores where it comes from."""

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


class Prepared(NamedTuple):
    """A prepared statement. The first fields are those of pg_prepared_statements."""

    name: str
    text: str
    is_sql: bool
    """Whether SQL's PREPARE created it. The text then includes the PREPARE."""
    types: Sequence[int]
    settings: Mapping[str, str] | None = None
    """The PARSE_SETTINGS that it was prepared with."""
    description: bytes = b""
    """Its parameters and columns, as the client knows them. Empty if the server could not describe it."""

    @property
    def is_placeholder(self) -> bool:
        return self.text.startswith(_PLACEHOLDER_START)

    @property
    def has_own_columns(self) -> bool:
        return bool(_HAS_OWN_COLUMNS.match(bare_text(_encoded(self.text))))


def unnamed_of(whole: bytes, settings: Mapping[str, str]) -> Prepared:
    """Return the statement of a Parse message that the server has accepted."""
    text, _, types = whole[HEAD.size + 1 :].partition(b"\0")
    oids = [oid for (oid,) in struct.iter_unpack("!I", types[2:])]
    return Prepared("", text.decode(errors="surrogateescape"), False, oids, settings)


def _encoded(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


def prepare_query(statements: Iterable[Prepared]) -> InternalQuery:
    """Build the query that prepares the statements, replacing any of the same name, up to the
    first failure.
    """
    steps, present = [], dict[str, str]()
    for each in statements:
        # Only the unnamed statement is in the client's encoding. The server has converted the others.
        wanted = {**(each.settings or {}), **({"client_encoding": "UTF8"} if each.name else {})}
        steps += [set_config(*it, is_local=True) for it in wanted.items() - present.items()]
        present |= wanted
        name, text = each.name.encode(), _encoded(each.text)
        steps += [close(name), run(OWN, text) if each.is_sql else parse(name, text, each.types)]
    return InternalQuery(b"".join(steps) + CLEAN_UP, 2)


def describe_query(statements: Sequence[Prepared], lock_timeout: bytes) -> InternalQuery:
    """Build a query with one request for each statement. Describing a statement locks its tables."""
    before = run(OWN, _BEFORE_DESCRIBE, lock_timeout)
    requests = (before + message(b"D", b"S%s\0" % it.name.encode()) + SYNC + close(OWN) for it in statements)
    return InternalQuery(b"".join(requests) + SYNC, len(statements) + 1)


def description_in(whole: bytes) -> bytes:
    """Return what must stay the same in a ParameterDescription, RowDescription or NoData."""
    return _COLUMN.sub(rb"\1\2", whole[HEAD.size + 2 :]) if whole[:1] == b"T" else whole


def placeholder_for(statement: Prepared, error: bytes) -> Prepared:
    """Build a stale statement's placeholder. `error` is why preparing it failed, or empty if only its
    description differs.
    """
    quoted = error[HEAD.size :] if any(each in error for each in _UNDEFINED_OBJECT) else b""
    text = f"{_PLACEHOLDER_START}{quoted.hex()}'::pg_catalog.text::pg_catalog.int4"
    return statement._replace(text=text, is_sql=False)


def original_error(error: bytes) -> bytes:
    """The error that the client gets in place of a placeholder's; empty for any other error."""
    found = _QUOTED_ERROR.search(error)
    return message(b"E", bytes.fromhex(found[1].decode()) or _OTHER_COLUMNS) if found else b""
