"""Captures an idle session's state on one connection, and restores it on another.

The state is queried from the server, so it does not matter which statement or stored program created it. An
ordinary account cannot read all of it, so the instance inspects the session too. Functions raise Refused,
ValueError, VolumeError and ConnectionError.

The gateway's query would overwrite warnings, an error, or a ROW_COUNT() above 1. After a statement that leaves one,
the state is saved only for a planned change, or after 60 s in a cluster with auto-pause. A moved session closes if a
statement's first execution has 16 MB of parameters, and the driver does not resend their types.
"""

import json
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from clients.mysql_gateway import inspect_session
from cluster.engine import SessionDetails
from endpoints.gateway.mysql.diagnostics import COUNTS, RowCounts
from endpoints.gateway.mysql.packets import Command, Refused
from endpoints.gateway.mysql.prepared import (
    CONTEXT_VARIABLES,
    PreparedStatement,
    PreparedStatements,
    TextContext,
    id_in,
)
from endpoints.gateway.mysql.responses import Cell
from endpoints.gateway.mysql.server_connection import ServerConnection
from runtime.rpc.transport import Transport

SHUTTING_DOWN: Final = 1053

_DOUBLE, _INTEGER, _DECIMAL = 5, 8, 246
_NOT_SETTABLE: Final = (1227, 1238, 1621)
"""MySQL's errors for a variable that this session cannot set, and so cannot have set before."""

_COUNTERS: Final = b"SHOW SESSION STATUS WHERE Variable_name IN ('Com_create_table', 'Com_ha_open', 'Com_ha_close', 'Com_prepare_sql')"
_VARIABLES: Final = (
    b"(SELECT JSON_OBJECTAGG(variable_name, variable_value) FROM performance_schema.session_variables)"
)
_IDENTITY: Final = (b"CURRENT_USER()", b"CURRENT_ROLE()", b"DATABASE()")


class CannotMove(Exception):
    """The session cannot move to another connection. The message names the state that prevents it."""


class MysqlState(NamedTuple):
    """The captured state of a MySQL session."""

    identity: tuple[bytes, ...]
    """The values of _IDENTITY."""
    variables: str
    """The system variables as JSON. Sessions with the same ones share the string."""
    assignments: tuple[bytes, ...]
    """Assignments to replay with SET."""
    next_transaction: bytes
    """The characteristics that SET TRANSACTION chose for the next transaction."""


async def context_of(server: ServerConnection) -> tuple[TextContext, RowCounts]:
    """Return the session's context, and the row counts that this query overwrites."""
    variables = (b"@@" + each for each in CONTEXT_VARIABLES)
    affected, found, schema, *values = await server.values(*COUNTS, b"DATABASE()", *variables)
    return TextContext(schema, tuple(values)), RowCounts(int(affected), int(found))


async def inspect(
    server: ServerConnection, transport: Transport, *, only_transaction: bool = False
) -> SessionDetails:
    """Have the instance inspect the session, without using the session's connection. Raises CannotMove."""
    id = server.greeting.connection_id
    details = await inspect_session(transport, server.target.address, id, only_transaction=only_transaction)
    if details.obstacle:
        raise CannotMove(details.obstacle)
    return details


async def capture(
    server: ServerConnection, details: SessionDetails, statements: PreparedStatements
) -> MysqlState:
    """Capture all but the next transaction's characteristics. Only the last statement's diagnostics are lost.

    Raises CannotMove.
    """
    (clock,) = await server.values(b"@@timestamp")
    counters = {name.value: int(count.value or 0) for name, count in await server.rows(_COUNTERS)}
    if counters.get(b"Com_create_table", -1) not in range(server.tables_created + 1):
        raise CannotMove("a table that may be temporary")  # the instance sees only those of InnoDB
    if counters.get(b"Com_ha_open", 1) > counters.get(b"Com_ha_close", 0):
        raise CannotMove("a HANDLER")
    has_seen_all = counters.get(b"Com_prepare_sql") == server.statements_named
    if not statements.keep_named(details.statement) or (details.statement and not has_seen_all):
        raise CannotMove("a statement of a PREPARE that the gateway has not seen")
    assignments = [await _user_variable(server, name) for name in details.user_variable]
    later, last_id, *identity = await server.values(b"@@timestamp", b"LAST_INSERT_ID()", *_IDENTITY)
    assignments.append(b"last_insert_id = %b" % last_id)
    if later == clock:  # the session has fixed its time with SET timestamp
        assignments.append(b"timestamp = %b" % clock)
    return MysqlState(tuple(identity), sys.intern(details.variables), tuple(assignments), b"")


async def with_next_transaction(
    state: MysqlState, server: ServerConnection, transport: Transport
) -> MysqlState:
    """Add the characteristics from SET TRANSACTION. Only a transaction reveals them, and it consumes them."""
    await server.run(Command.QUERY, b"START TRANSACTION")
    chosen = (await inspect(server, transport, only_transaction=True)).transaction
    state = state._replace(next_transaction=chosen.encode())
    await _choose_next_transaction(server, state)
    return state


async def _choose_next_transaction(server: ServerConnection, state: MysqlState) -> None:
    """Replay SET TRANSACTION, after rolling back the gateway's own transaction, which is open without
    autocommit.
    """
    await server.run(Command.QUERY, b"ROLLBACK AND NO CHAIN NO RELEASE")
    await server.run(Command.QUERY, b"SET TRANSACTION " + state.next_transaction)


async def _user_variable(server: ServerConnection, name: str) -> bytes:
    if not name.isascii():
        raise CannotMove("a user variable whose name is not ASCII")
    variable = b"@`%b`" % name.encode().replace(b"`", b"``")
    ((typed,),) = await server.rows(b"SELECT %b LIMIT 1" % variable)
    text, character_set, collation = await server.values(
        variable, b"CHARSET(%b)" % variable, b"COLLATION(%b)" % variable
    )
    if typed.value is None:
        return variable + b" = NULL"
    string = b"_%b x'%b' COLLATE `%b`" % (character_set, text.hex().encode(), collation)
    return variable + b" = " + (_number(typed, text) or string)


def _number(typed: Cell, text: bytes) -> bytes:
    if typed.type == _INTEGER:
        return b"CAST(%b AS %b)" % (text, b"UNSIGNED" if typed.is_unsigned else b"SIGNED")
    if typed.type == _DECIMAL:
        return b"CAST('%b' AS DECIMAL(65, %d))" % (text, len(text.partition(b".")[2]))
    return b"CAST('%b' AS DOUBLE)" % text if typed.type == _DOUBLE else b""


async def restore(server: ServerConnection, state: MysqlState, statements: PreparedStatements) -> None:
    """Restore the state on a new connection that has no default schema. Raises CannotMove if the result
    differs.
    """
    _, role, schema = state.identity
    await server.run(Command.QUERY, b"SET NAMES utf8mb4")
    if [role] != await server.values(b"CURRENT_ROLE()"):
        await server.run(Command.QUERY, b"SET ROLE %b" % role)
    for assignment in state.assignments:  # first, because PREPARE reads the types of user variables
        await server.run(Command.QUERY, b"SET " + assignment)
    await _prepare_again(server, statements)
    await _use(server, schema)
    await _set_variables(server, json.loads(state.variables))
    if tuple(await server.values(*_IDENTITY)) != state.identity:
        raise CannotMove("another account, role or schema")
    await _choose_next_transaction(server, state)


async def _use(server: ServerConnection, schema: bytes) -> None:
    if schema:
        await server.run(Command.QUERY, b"SET NAMES utf8mb4")
        await server.run(Command.INIT_DB, schema)


async def _prepare_again(server: ServerConnection, statements: PreparedStatements) -> None:
    """Prepare all statements again.

    Those without a default schema come first, because USE cannot unset it.
    """
    context, found = None, [*statements.by_id.values(), *statements.by_name.values()]
    for each in sorted(found, key=lambda it: bool(it.context and it.context.schema)):
        assert each.context is not None
        with _noting_error(each):
            if context != each.context:
                context = None
                await _use(server, each.context.schema)
                values = zip(CONTEXT_VARIABLES, each.context.values, strict=True)
                settings = (b"%b = %b" % (it, _literal("", value.decode()).encode()) for it, value in values)
                await server.run(Command.QUERY, b"SET " + b", ".join(settings))
                context = each.context
            await prepare(server, each)


async def prepare(server: ServerConnection, statement: PreparedStatement) -> None:
    """Prepare the statement in the session's current context."""
    with _noting_error(statement):
        if statement.server_id:
            statement.server_id = id_in(await server.run(Command.PREPARE, statement.text))
        else:
            server.statements_named += 1
            await server.run(Command.QUERY, statement.text)
        statement.error, statement.server_has_types = b"", False


@contextmanager
def _noting_error(statement: PreparedStatement) -> Iterator[None]:
    """Store an error in the statement. As in MySQL, a statement whose table is gone fails on use, and the
    session continues.
    """
    try:
        yield
    except Refused as error:
        if error.number == SHUTTING_DOWN:
            raise
        statement.error = error.payload


async def _set_variables(server: ServerConnection, wanted: dict[str, str | None]) -> None:
    """Set the variables in several passes, because one may change another, as a character set changes the
    collation.
    """
    for _ in range(3):
        (text,) = await server.values(_VARIABLES)
        present = json.loads(text)
        if not (names := sorted(name for name, value in wanted.items() if present.get(name) != value)):
            return
        for name in names:
            try:
                await server.run(
                    Command.QUERY, f"SET SESSION `{name}` = {_literal(name, wanted[name])}".encode()
                )
            except Refused as error:
                if error.number not in _NOT_SETTABLE:
                    raise
                del wanted[name]
    raise CannotMove(f"other values of {', '.join(names)}")


def _literal(name: str, value: str | None) -> str:
    if value is None or (not value and name in ("character_set_results", "innodb_tmpdir")):
        return "NULL"
    return value if re.fullmatch(r"-?\d+(\.\d+)?", value) else f"_utf8mb4 x'{value.encode().hex()}'"
