"""A session's prepared statements, under client-side IDs that outlast a server connection. Pure."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, NamedTuple

from endpoints.gateway.mysql.packets import HEADER_BYTES, Command, number

_ID: Final = slice(1, 5)
_NULLS_AT: Final = 10
"""Where the bitmap of NULL parameters begins in an EXECUTE."""
_NAMED_MAX: Final = 100
_KEPT_BYTES_MAX: Final = 8 << 20

CONTEXT_VARIABLES: Final = (
    b"sql_mode",
    b"character_set_client",
    b"collation_connection",
    b"time_zone",
    b"lc_time_names",
    b"div_precision_increment",
    b"default_week_format",
    b"group_concat_max_len",
)
"""The variables that MySQL reads while it prepares a statement."""


class TextContext(NamedTuple):
    """The settings that determine how a statement is parsed.

    A prepared statement keeps those of its PREPARE.
    """

    schema: bytes
    values: tuple[bytes, ...]
    """The values of CONTEXT_VARIABLES."""


@dataclass(slots=True)
class PreparedStatement:
    """A prepared statement, with everything needed to prepare it again on another server."""

    server_id: bytes
    """Empty for a statement from SQL's PREPARE, in which case `text` is that whole query."""
    parameters: int
    text: bytes
    """Empty if it is too long to keep."""
    may_change_context: bool
    context: TextContext | None = None
    """None until the gateway has queried it."""
    error: bytes = b""
    """The error with which the current server failed to prepare it. A schema change may have dropped its
    table.
    """
    types: bytes = b""
    """A client sends the types of the parameters only when they change."""
    server_has_types: bool = True
    is_in_use: bool = False
    """Whether the server has an open cursor or partial parameter data for it."""


class PreparedStatements:
    """The prepared statements of one session, by client-side ID and by name."""

    def __init__(self) -> None:
        self.by_id: Final[dict[bytes, PreparedStatement]] = {}
        self.by_name: Final[dict[str, PreparedStatement]] = {}
        self.without_context: Final[dict[bytes | str, PreparedStatement]] = {}
        """The statements, by ID or name, that were prepared in the session's current context, which is not
        yet known.
        """
        self._last_id = self._kept_bytes = 0

    @property
    def can_move(self) -> bool:
        return all(each.text and not each.is_in_use for each in self.by_id.values())

    def set_context(self, context: TextContext | None) -> None:
        """Set the context of the statements that have none. With None, they can never be prepared again."""
        for key, each in self.without_context.items():
            each.context = context
            if context is None and isinstance(key, str):
                del self.by_name[key]
            elif context is None:
                self._kept_bytes, each.text = self._kept_bytes - len(each.text), b""
        self.without_context.clear()

    def add(self, answer: bytes, text: bytes, may_change_context: bool) -> bytes:
        """Register a statement from the server's response to PREPARE, and return the response for
        the client.
        """
        if self._kept_bytes + len(text) > _KEPT_BYTES_MAX:
            text = b""
        self._kept_bytes += len(text)
        self._last_id = self._last_id % 0x7FFFFFFF + 1
        id, start = self._last_id.to_bytes(4, "little"), HEADER_BYTES + _ID.start
        statement = PreparedStatement(id_in(answer), number(answer[11:13]), text, may_change_context)
        self.by_id[id] = self.without_context[id] = statement
        return answer[:start] + id + answer[start + len(id) :]

    def add_named(self, name: str, query: bytes) -> None:
        name = name.lower()
        if name in self.by_name or len(self.by_name) < _NAMED_MAX:
            statement = PreparedStatement(b"", 0, query, may_change_context=True)
            self.by_name[name] = self.without_context[name] = statement

    def keep_named(self, names: Collection[str]) -> bool:
        """Keep only the named statements that the server has. Return False if one of `names` is unknown."""
        wanted = {each.lower() for each in names}
        for name in self.by_name.keys() - wanted:
            del self.by_name[name]
            self.without_context.pop(name, None)
        return len(self.by_name) == len(wanted)

    def named_by(self, payload: bytes) -> PreparedStatement | None:
        return self.by_id.get(payload[_ID])

    def remove(self, payload: bytes) -> None:
        if found := self.by_id.pop(payload[_ID], None):
            self._kept_bytes -= len(found.text)
            self.without_context.pop(payload[_ID], None)


def id_in(answer: bytes) -> bytes:
    return answer[HEADER_BYTES:][_ID]


def for_server(payload: bytes, statement: PreparedStatement | None) -> bytes:
    """Rewrite the start of a command for the server's statement. An unknown or failed statement gets the
    unused ID 0.
    """
    if statement is None or statement.error:
        return payload[:1] + bytes(len(payload[_ID])) + payload[_ID.stop :]
    payload = payload[:1] + statement.server_id + payload[_ID.stop :]
    at = _NULLS_AT + (statement.parameters + 7) // 8
    if payload[0] != Command.EXECUTE or not statement.parameters or len(payload) <= at:
        return payload
    if payload[at]:
        statement.types = payload[at + 1 : at + 1 + 2 * statement.parameters]
    elif statement.types and not statement.server_has_types:
        payload = payload[:at] + b"\x01" + statement.types + payload[at + 1 :]
    statement.server_has_types = True
    return payload
