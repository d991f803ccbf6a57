"""The Data API's PostgreSQL session.

It calls libpq directly, because psycopg's cursors either read a whole result at once, or lose the columns of
an empty result and the count of changed rows.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult

from api.data import passwords
from api.data.libpq_relay import LibpqRelay
from api.data.parameters import Parameter, Parameters
from api.data.placeholders import for_postgres
from api.data.postgres_types import ColumnSource, PostgresValue, bound, column, without_nul
from api.data.results import MAX_MESSAGE_BYTES, Column, Result, Rows, row_too_large
from api.data.session import Account, connection_lost, unavailable, without_password
from api.errors import ApiError, bad_request, database_error
from cluster.engine import Login
from runtime.sql.postgres import FOR_REQUEST, connect_async

_CANCEL_S: Final = 2
_BYTEA: Final = 17
_CHANGES: Final = (b"INSERT", b"UPDATE", b"DELETE", b"MERGE")
_COPIES: Final = (ExecStatus.COPY_IN, ExecStatus.COPY_OUT, ExecStatus.COPY_BOTH)
_REFUSAL: Final = re.compile(
    r"authentication failed|role \"|permission denied|pg_hba|no password|not currently accept"
)

_SOURCES: Final = b"""
SELECT t.typname, item.typname, n.nspname, c.relname, a.attnotnull,
       a.attidentity <> '' OR pg_catalog.pg_get_expr(d.adbin, d.adrelid) LIKE 'nextval(%', t.typdelim
FROM ROWS FROM (pg_catalog.unnest($1::oid[]), pg_catalog.unnest($2::oid[]), pg_catalog.unnest($3::int2[]))
     WITH ORDINALITY AS asked (type, relation, number, place)
LEFT JOIN pg_catalog.pg_type t ON t.oid = asked.type
LEFT JOIN pg_catalog.pg_type item ON item.oid = t.typelem AND item.typarray = t.oid
LEFT JOIN pg_catalog.pg_class c ON c.oid = asked.relation
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_catalog.pg_attribute a ON (a.attrelid, a.attnum) = (asked.relation, asked.number)
LEFT JOIN pg_catalog.pg_attrdef d ON (d.adrelid, d.adnum) = (asked.relation, asked.number)
ORDER BY place"""

_PASSWORD: Final = """
SELECT rolpassword, rolvaliduntil < pg_catalog.now() FROM pg_catalog.pg_authid
WHERE rolname = :name::name AND rolpassword IS NOT NULL"""


async def connect(account: Account) -> "PostgresSession":
    """Log in. On loopback, PostgreSQL requires no password for most roles, so it is then checked here."""
    connection = await _log_in(account, _connect_as_user)
    session = PostgresSession(connection)
    try:
        if not connection.pgconn.used_password:
            await _check_password(account)
    except BaseException:
        await session.close()
        raise
    return session


async def _connect_as_user(**parameters: Any) -> psycopg.AsyncConnection:
    return await psycopg.AsyncConnection.connect(
        client_encoding="UTF8",
        options="-c TimeZone=UTC -c DateStyle=ISO -c bytea_output=hex -c standard_conforming_strings=on"
        " -c extra_float_digits=1",
        **parameters,
    )


async def _log_in(
    account: Account, driver: Callable[..., Awaitable[psycopg.AsyncConnection]]
) -> psycopg.AsyncConnection:
    try:
        return await driver(
            host=account.host,
            port=account.port,
            dbname=account.database,
            user=account.user,
            password=account.password,
            passfile="/dev/null/none",  # an empty password must not be filled in from ~/.pgpass
            # A TLS handshake for each call is slow.
            sslmode="allow" if account.host.startswith("127.") else "prefer",
            application_name="RDS Data API",
        )
    except psycopg.Error as error:
        # libpq reports no SQLSTATE for a failed login.
        reason = str(error).rpartition("FATAL:")[2].strip().partition("\n")[0]
        if re.fullmatch(r'database ".*" does not exist', reason):
            raise database_error(f"ERROR: {reason}; SQLState: 3D000") from None
        if _REFUSAL.search(reason):
            raise database_error(f"ERROR: {reason}; SQLState: 28P01") from None
        raise unavailable(reason) from None


async def _check_password(account: Account) -> None:
    own = replace(account, user=Login().user, password="")
    superuser = PostgresSession(await _log_in(own, partial(connect_async, FOR_REQUEST)))
    try:
        found = await superuser.run(_PASSWORD, {"name": Parameter(account.user)}, Rows())
    except ApiError as error:
        raise unavailable("the password could not be checked") from error
    finally:
        await superuser.close()
    if account.needs_password and not found.rows:
        raise without_password()
    for stored, expired in found.rows:
        right = await asyncio.to_thread(passwords.matches, account.user, account.password, _text(stored))
        if not right or expired == b"t":
            raise database_error(
                f'ERROR: password authentication failed for user "{account.user}"; SQLState: 28P01'
            )


class PostgresSession:
    """A `DataSession` on a PostgreSQL connection."""

    def __init__(self, connection: psycopg.AsyncConnection) -> None:
        self._connection = connection
        self._libpq = connection.pgconn
        self._in_transaction = False
        self._relay = LibpqRelay(self._libpq.socket)
        self._message_bytes = 0
        self._libpq.notice_handler = self._message_ended

    @property
    def usable(self) -> bool:
        return self._libpq.transaction_status not in (TransactionStatus.ACTIVE, TransactionStatus.UNKNOWN)

    async def begin(self) -> None:
        self._in_transaction = True
        await self._execute(b"BEGIN", (), Rows())

    async def run(self, sql: str, parameters: Parameters, rows: Rows, *, describe: bool = False) -> Result:
        text, names = for_postgres(sql, parameters)
        values = [bound(parameters[name]) for name in names]
        if self._in_transaction and self._libpq.transaction_status == TransactionStatus.IDLE:
            await self.begin()  # the previous statement was a COMMIT or ROLLBACK
        end = await self._execute(without_nul(text), values, rows)
        if self._libpq.parameter_status(b"client_encoding") != b"UTF8":
            await self._execute(b"SET client_encoding = UTF8", (), Rows())
            raise bad_request("The Data API uses UTF-8, and has set client_encoding to it again.")
        updated = end.command_tuples or 0 if (end.command_status or b"").startswith(_CHANGES) else 0
        if end.status != ExecStatus.TUPLES_OK:
            return Result(updated=updated)
        return Result(await self._columns(end, describe), rows.kept, updated)

    async def commit(self) -> None:
        if (await self._execute(b"COMMIT", (), Rows())).command_status != b"COMMIT":
            raise database_error(
                "ERROR: The transaction was rolled back, because one of its statements had failed; SQLState: 25P02"
            )

    async def rollback(self) -> None:
        await self._execute(b"ROLLBACK", (), Rows())

    async def close(self) -> None:
        try:
            if self._libpq.transaction_status == TransactionStatus.ACTIVE:
                with suppress(psycopg.Error):
                    await self._connection.cancel_safe(timeout=_CANCEL_S)
        finally:
            self._libpq.finish()
            self._relay.close()

    async def _columns(self, result: PGresult, describe: bool) -> list[Column]:
        places = range(result.nfields)
        sources = [source for place in places if (source := _built_in(result.ftype(place)))]
        if describe or len(sources) < len(places):
            lists = (
                ",".join(str(fact(place)) for place in places)
                for fact in (result.ftype, result.ftable, result.ftablecol)
            )
            found = Rows()
            await self._execute(_SOURCES, [PostgresValue(0, f"{{{each}}}".encode()) for each in lists], found)
            sources = [
                ColumnSource(
                    _text(name),
                    _text(item),
                    _text(schema),
                    _text(table),
                    not_null == b"t",
                    counts == b"t",
                    _text(delimiter),
                )
                for name, item, schema, table, not_null, counts, delimiter in found.kept
            ]
        return [column(_text(result.fname(place)), result.fmod(place), sources[place]) for place in places]

    async def _execute(self, sql: bytes, values: Sequence[PostgresValue], rows: Rows) -> PGresult:
        """Returns the statement's last result, which has its columns and its count."""
        try:
            await self._send(sql, values)
            end = await self._read(rows)
        except (psycopg.Error, OSError):
            raise connection_lost() from None
        if end.status == ExecStatus.FATAL_ERROR:
            raise _error(end)
        if rows.refusal:
            raise rows.refusal
        return end

    async def _send(self, sql: bytes, values: Sequence[PostgresValue]) -> None:
        data, oids = [each.data for each in values], [each.oid for each in values]
        self._libpq.send_query_params(sql, data, oids, [int(each.binary) for each in values])
        self._libpq.set_single_row_mode()
        while self._libpq.flush():
            await self._relay.send()
        await self._relay.send()

    async def _read(self, rows: Rows) -> PGresult:
        while (result := await self._next_result()) and result.status == ExecStatus.SINGLE_TUPLE:
            row = [result.get_value(0, place) for place in range(result.nfields)]
            blobs = (text for place, text in enumerate(row) if text and result.ftype(place) == _BYTEA)
            rows.add(row, sum(len(text) // 2 + 1 for text in blobs))  # \x, and two digits for each byte
            if rows.refusal and not self._in_transaction:
                raise rows.refusal  # a transaction reads to the end instead: cancelling would abort it
        assert result is not None
        if result.status in _COPIES:
            raise bad_request("The Data API has no COPY. Use BatchExecuteStatement or SELECT.")
        while await self._next_result():
            pass
        return result

    async def _next_result(self) -> PGresult | None:
        self._message_ended()
        while self._libpq.is_busy():
            self._message_bytes += await self._relay.receive()
            if self._message_bytes > MAX_MESSAGE_BYTES:
                raise row_too_large()
            await asyncio.sleep(0)  # a server that keeps sending must not starve the event loop
            self._libpq.consume_input()
        return self._libpq.get_result()

    def _message_ended(self, _: object = None) -> None:
        self._message_bytes = 0


def _built_in(oid: int) -> ColumnSource | None:
    if not (known := psycopg.postgres.types.get(oid)):
        return None
    if known.oid == oid:
        return ColumnSource(known.name)
    return ColumnSource(f"_{known.name}", known.name, delimiter=known.delimiter)


def _text(data: bytes | None) -> str:
    return (data or b"").decode(errors="replace")


def _error(result: PGresult) -> ApiError:
    """Format the error as PostgreSQL's JDBC driver does, because clients parse it."""
    state = _text(result.error_field(DiagnosticField.SQLSTATE))
    if not state:
        return connection_lost()
    fields = {
        "ERROR": DiagnosticField.MESSAGE_PRIMARY,
        "Detail": DiagnosticField.MESSAGE_DETAIL,
        "Hint": DiagnosticField.MESSAGE_HINT,
        "Position": DiagnosticField.STATEMENT_POSITION,
    }
    parts = [
        f"{name}: {text}" for name, field in fields.items() if (text := _text(result.error_field(field)))
    ]
    return database_error("; ".join([*parts, f"SQLState: {state}"]))
