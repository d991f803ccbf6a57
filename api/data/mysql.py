"""The Data API's MySQL session.

The driver interpolates parameters into the text, so this module has the server bind them instead: PREPARE,
then EXECUTE ... USING. The driver's cursors hide the column flags and read further results without a limit,
so this module reads its result objects directly.
"""

import asyncio
import uuid
from contextlib import suppress
from functools import partial
from ssl import SSLContext
from typing import Any, Final

from pymysql.constants import CLIENT

from api.data.mysql_types import Bits, cast_of, column, literal
from api.data.parameters import Parameter, Parameters
from api.data.placeholders import for_mysql
from api.data.results import MAX_MESSAGE_BYTES, Column, Result, Rows, row_too_large
from api.data.session import Account, connection_lost, unavailable, without_password
from api.errors import database_error
from api.mysql_tls import with_tls_if_required
from cluster.settings.mysql_sessions import own_session
from runtime.sql.async_mysql import aiomysql

_CANCEL_S: Final = 2
_ROWS_AT_ONCE: Final = 200
_CLIENT_ERRORS: Final = range(2000, 3000)
_SHUTDOWN: Final = 1053
_NO_PLUGIN: Final = 1524
"""For an account that does not exist, MySQL picks a random authentication plugin, which may not be loaded."""

_REFUSALS: Final = (1044, 1045, 1049, 1102, 1130, 1820, 1862, 3118, 3159, 3955)
"""Login errors that a retry would not fix: the password, the account's state, or the database."""


class _Connection(aiomysql.Connection):  # type: ignore[misc]
    """aiomysql's connection, with a limit on the size of a packet."""

    async def _read_bytes(self, num_bytes: int) -> Any:
        if num_bytes > MAX_MESSAGE_BYTES:
            raise row_too_large()
        return await super()._read_bytes(num_bytes)


async def connect(account: Account) -> "MysqlSession":
    if account.needs_password and not account.password:
        raise without_password()
    lock = f"data-api-{uuid.uuid4()}"
    try:
        return MysqlSession(await _log_in(account, f"DO GET_LOCK('{lock}', 0)"), account, lock)
    except (aiomysql.Error, OSError) as error:
        if error.args and error.args[0] == _NO_PLUGIN:
            denied = f"Access denied for user '{account.user}'; Error code: 1045; SQLState: 28000"
            raise database_error(denied) from None
        if error.args and error.args[0] in _REFUSALS:
            raise database_error(_format_error(error)) from None
        raise unavailable(str(error.args[-1] if error.args else "no connection")) from None


async def _log_in(account: Account, first_statement: str | None = None) -> _Connection:
    log_in = partial(_log_in_with, account, first_statement)
    return await with_tls_if_required(log_in, always=not account.host.startswith("127."))


async def _log_in_with(account: Account, first_statement: str | None, tls: SSLContext | None) -> _Connection:
    connection = _Connection(
        host=account.host,
        port=account.port,
        db=account.database,
        user=account.user,
        password=account.password.encode().decode("latin1"),  # the driver encodes it as Latin-1
        charset="utf8mb4",
        use_unicode=False,
        conv={},
        autocommit=True,
        init_command=first_statement,
        client_flag=CLIENT.FOUND_ROWS,
        ssl=tls,
        program_name="RDS Data API",
    )
    connection.client_flag &= ~CLIENT.MULTI_STATEMENTS
    try:
        await connection._connect()
    except BaseException:
        connection.close()
        raise
    return connection


class MysqlSession:
    """A `DataSession` on a MySQL connection."""

    def __init__(self, connection: _Connection, account: Account, lock: str) -> None:
        """`lock` is the name of a lock that only this connection holds."""
        self._lock = lock
        self._connection = connection
        self._account = account
        self._in_transaction = False
        self._in_statement = False
        self._prepared: tuple[object, ...] = ()
        """The text and the parameters' types of the prepared statement. MySQL would convert other types to these."""

    @property
    def usable(self) -> bool:
        return not self._connection.closed and not self._in_statement

    async def begin(self) -> None:
        self._in_transaction = True
        await self._execute("SET autocommit = 0", Rows())

    async def run(self, sql: str, parameters: Parameters, rows: Rows, *, describe: bool = False) -> Result:
        result = await self._run(sql, parameters, rows)
        for place, each in enumerate(columns := result.columns or []):
            read, values = each.read, (row[place] or b"" for row in result.rows)
            if (
                isinstance(read, Bits)
                and any(map(read.is_ambiguous, values))
                and await self._is_of_view(each)
            ):
                columns[place] = each._replace(read=Bits(read.width, is_stored=False))
        return result

    async def _is_of_view(self, column: Column) -> bool:
        schema, name = (literal(Parameter(column.metadata[key])) for key in ("schemaName", "tableName"))
        query = (
            f"SELECT 1 FROM information_schema.views WHERE table_schema = {schema} AND table_name = {name}"
        )
        return bool((await self._execute(f"{query} LIMIT 1", Rows())).rows)

    async def _run(self, sql: str, parameters: Parameters, rows: Rows) -> Result:
        casts = {name: kind for name, each in parameters.items() if (kind := cast_of(each))}
        text, names = for_mysql(sql, parameters, casts)
        if not names:
            self._prepared = ()  # it would keep the database and the settings that this statement may change
            return await self._execute(sql, rows)
        variables = {name: f"@data_api_{number}" for number, name in enumerate(dict.fromkeys(names))}
        values = ", ".join(
            f"{variable} = {literal(parameters[name])}" for name, variable in variables.items()
        )
        wanted = text, [(type(parameters[name].value), parameters[name].hint) for name in names]
        if wanted != self._prepared:
            self._prepared = ()
            await self._execute(f"SET @data_api = {literal(Parameter(text))}", Rows())
            await self._execute("PREPARE data_api FROM @data_api", Rows())
            self._prepared = wanted
        await self._execute(f"SET {values}", Rows())
        return await self._execute(
            f"EXECUTE data_api USING {', '.join(variables[name] for name in names)}", rows
        )

    async def commit(self) -> None:
        await self._execute("COMMIT", Rows())

    async def rollback(self) -> None:
        await self._execute("ROLLBACK", Rows())

    async def close(self) -> None:
        try:
            with suppress(aiomysql.Error, OSError):
                async with asyncio.timeout(_CANCEL_S):
                    await (self._kill() if self._in_statement else self._connection.ensure_closed())
        finally:
            self._connection.close()

    async def _kill(self) -> None:
        """Kill the running statement, which MySQL would finish even after a disconnect.

        The connection is found by its lock, because the endpoint may now route to another server, where the
        same connection ID belongs to another client.
        """
        async with await _log_in(self._account, own_session()) as other:
            await other.query(f"SELECT IS_USED_LOCK('{self._lock}')")
            if holder := other._result.rows[0][0]:
                await other.query(f"KILL {int(holder)}")

    async def _execute(self, sql: str, rows: Rows) -> Result:
        self._in_statement = True
        try:
            await self._connection.query(sql.encode(), unbuffered=True)
            result = await self._read(rows)
            while self._connection._result.has_next:  # for CALL, only the first result is returned
                await self._connection._read_query_result(unbuffered=True)
                await self._read(None)
        except (aiomysql.Error, OSError) as error:
            self._in_statement = False
            number = error.args[0] if error.args and isinstance(error, aiomysql.Error) else None
            if not isinstance(number, int) or number in _CLIENT_ERRORS or number == _SHUTDOWN:
                self._connection.close()
                raise connection_lost() from None
            self._connection._result = None  # an error is the last result
            raise database_error(_format_error(error)) from None
        self._in_statement = False
        if rows.refusal:
            raise rows.refusal
        return result

    async def _read(self, rows: Rows | None) -> Result:
        result, count = self._connection._result, 0
        if not result.field_count:
            return Result(updated=result.affected_rows, generated=result.insert_id)
        while (row := await result._read_rowdata_packet_unbuffered()) is not None:
            if rows:
                rows.add(row)
                if rows.refusal and not self._in_transaction:
                    raise rows.refusal  # a transaction reads to the end instead, so it can continue
            if (count := count + 1) % _ROWS_AT_ONCE == 0:
                await asyncio.sleep(0)
        return Result([column(field) for field in result.fields], rows.kept if rows else ())


def _format_error(error: Exception) -> str:
    """Format the error as Aurora does, because clients parse it."""
    return f"{error.args[-1]}; Error code: {error.args[0]}; SQLState: {getattr(error, 'sqlstate', None) or 'HY000'}"
