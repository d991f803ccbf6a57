"""Lets a reader's applier run only the schema changes that have the same result as on the writer.

The applier may change rows and accounts, and lacks all other privileges. So MySQL stops it before each schema change,
whether or not the instance is watching. If replay reproduces the statement (statements.py), the applier runs that one
transaction with all privileges. Otherwise it stays stopped, and the reader needs a new read snapshot.
While tables have generated columns that depend on the session, it runs only what generated_value_check.py has checked.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.replication.generated_value_check import GeneratedValueCheck, ValuesDiffer
from db_instance.engines.mysql.replication.replay_delay import ReplayDelay
from db_instance.engines.mysql.replication.source_tables import SourceTables
from db_instance.engines.mysql.replication.statements import (
    Hazard,
    hazard_of,
    may_store_expressions,
    tables_of,
)
from db_instance.engines.mysql.sessions import Row, SqlError, SqlSession, query_client_text

_ACCOUNT: Final = "'mysql.session'@localhost"
"""Every server has this locked account, and no user can change it."""

_ROLE: Final = "'mysql.sys'@localhost"
"""Another such account. With an active role, the applier no longer gets the database grants of anonymous accounts."""

_HAS_MANDATORY_ROLES: Final = "(@@activate_all_roles_on_login AND @@mandatory_roles <> '')"
_RESET_ROLES: Final = "'SET ROLE DEFAULT'"

_RESTRICT: Final = (
    # The applier deactivates mandatory roles in init_replica, which parallel workers do not run.
    f"SET GLOBAL init_replica = if({_HAS_MANDATORY_ROLES}, {_RESET_ROLES}, @@init_replica),"
    f" GLOBAL replica_parallel_workers = if({_HAS_MANDATORY_ROLES}, 0, cast(@@replica_parallel_workers AS signed))",
    f"CHANGE REPLICATION SOURCE TO PRIVILEGE_CHECKS_USER = {_ACCOUNT}",
)
_KEEPS_MANDATORY_ROLES: Final = (
    f"{_HAS_MANDATORY_ROLES} AND (@@replica_parallel_workers > 0 OR NOT @@init_replica <=> {_RESET_ROLES})"
)

RESTRICT_APPLIER: Final = (
    "SET sql_log_bin = 0",
    # SELECT would allow OPTIMIZE TABLE, and DROP would allow TRUNCATE. Both build indexes.
    f"GRANT REPLICATION_APPLIER, INSERT, UPDATE, DELETE, CREATE USER ON *.* TO {_ACCOUNT}",
    f"GRANT {_ROLE} TO {_ACCOUNT}",
    f"SET DEFAULT ROLE {_ROLE} TO {_ACCOUNT}",
    *_RESTRICT,
)
"""Statements for a reader's init file, before its replication starts."""

_UNTIL_STOPPED: Final = f"DO source_pos_wait('binlog.{2**31 - 1}', 4, 5, '')"
"""No log reaches this position, but the function returns as soon as the applier stops."""

_ERRORS_OF_WORKERS: Final = """SELECT last_error_message AS error
  FROM performance_schema.replication_applier_status_by_worker WHERE last_error_message <> ''"""

_EVENTS_PER_QUERY: Final = 50
_QUERY: Final = re.compile(r"(?:use (`(?:[^`]|``)*`|\S+); )?(.*?)( /\* xid=\d+ \*/)?", re.S)
_NO_SUCH_TABLE: Final = 1146
_STORED_WITHOUT_ROWS: Final = re.compile(r"^  (FULLTEXT |(UNIQUE )?KEY .*[(,]\()", re.M)


class _Transaction(NamedTuple):
    """A transaction in the relay log, with its schema change if it has one."""

    gtid: str
    statement: str = "BEGIN"
    database: str = ""
    is_atomic: bool = True


async def check_restriction(session: SqlSession) -> None:
    """Raise SqlError if the applier keeps mandatory roles, as it does in versions that always have workers."""
    if await session.value(_KEEPS_MANDATORY_ROLES):
        raise SqlError(
            0,
            "a reader cannot check schema changes, because activate_all_roles_on_login gives mandatory_roles to its"
            " applier. Turn that parameter off, and use activate_mandatory_roles or default roles",
        )


class StatementGate:
    """Starts the applier, and continues it after each statement that it may run. `session` is for this class alone."""

    def __init__(self, session: SqlSession, to_source: Callable[[], SqlSession]) -> None:
        self.hazard: Hazard | None = None
        """Why the applier must not run its next statement."""
        self.error = ""
        """Why else the applier has stopped permanently."""
        self.delay: Final = ReplayDelay(session)
        self._session = session
        self._source = SourceTables(session, to_source)
        self._values = GeneratedValueCheck(session, to_source)
        self._controlling = asyncio.Lock()
        """Held by whoever stops or starts the applier."""
        self._delay_changes = 0

    async def run(self) -> None:
        """Return when the applier cannot continue."""
        with closing(self._session):
            try:
                await self._values.read_catalog()
                while not (self.hazard or self.error):
                    await self._apply(await self._values.next_gtid() if self._values.is_needed else "")
            except SqlError as error:
                self.error = str(error)
            except ValuesDiffer:
                self.hazard = Hazard.GENERATED
            finally:
                await self._values.close()

    async def _apply(self, checked: str) -> None:
        """Run the applier up to this GTID, or with an empty one up to the next schema change or delayed commit."""
        while True:
            changes = self._delay_changes
            last = await self.delay.until_due(checked)
            async with self._controlling:
                if changes != self._delay_changes:
                    continue
                until = f" UNTIL SQL_AFTER_GTIDS = '{last}'" if last else ""
                await self._session.query(f"START REPLICA SQL_THREAD{until}")
            status = await self._until_stopped()
            async with self._controlling:
                if last and gtids.is_within(last, gtids.text_of(status["Executed_Gtid_Set"])):
                    if checked in ("", last):
                        return
                elif changes == self._delay_changes:  # else `set_delay` may have stopped it
                    return await self._handle_stop(status)

    async def set_delay(self, session: SqlSession, delay_s: float) -> None:
        """Make the applier wait this long after each commit. One that has stopped at a statement stops there again.

        This may wait for clients' locks, so `session` must not be shared. Raises SqlError.
        """
        async with self._controlling:
            if not (self.hazard or self.error):
                try:
                    await session.query("SET sql_notes = 0; STOP REPLICA SQL_THREAD")  # it may be stopped
                    self.delay.set(delay_s)
                finally:
                    self._delay_changes += 1

    async def _handle_stop(self, status: Row) -> None:
        if not status["Last_SQL_Errno"]:
            self.error = "without an error"
            return
        transaction = await self._next_transaction(status)
        await self._source.before_change(transaction.gtid)
        if (definitions := await self._definitions(transaction)) is None:
            self.hazard = Hazard.UNKNOWN
            return
        self.hazard = await self._judge(transaction, definitions)
        if self.hazard:
            return
        await self._session.query(
            f"SET GLOBAL init_replica = replace(@@init_replica, {_RESET_ROLES}, '');"
            " CHANGE REPLICATION SOURCE TO PRIVILEGE_CHECKS_USER = NULL;"
            " START REPLICA SQL_THREAD UNTIL SQL_AFTER_GTIDS = %s",
            transaction.gtid,
        )
        if error := (await self._until_stopped())["Last_SQL_Error"]:
            of_workers = await query_client_text(self._session, _ERRORS_OF_WORKERS)
            self.error = of_workers[0]["error"] if of_workers else error
        else:
            if stores := any(map(may_store_expressions, (transaction.statement, *definitions.values()))):
                await self._source.learn_new_tables()
            if stores or self._values.is_needed:
                await self._values.read_catalog()
            await self._session.query("; ".join(_RESTRICT))
            await check_restriction(self._session)

    async def _until_stopped(self) -> Row:
        while True:
            await self._session.query(_UNTIL_STOPPED)
            rows = await query_client_text(self._session, "SHOW REPLICA STATUS FOR CHANNEL ''")
            if not rows:
                raise SqlError(0, "it was not set up")
            if rows[0]["Replica_SQL_Running"] == "No":
                return rows[0]

    async def _judge(self, transaction: _Transaction, definitions: dict[TableName, str]) -> Hazard | None:
        judge = partial(
            hazard_of, transaction.statement, [*definitions.values()], is_atomic=transaction.is_atomic
        )
        hazard = judge()
        if hazard is None or len(definitions) != 1 or judge(rebuilds=False):
            return hazard
        ((table, definition),) = definitions.items()
        # Even an empty table stores its stopwords, and the type of a functional key's hidden column.
        if not _STORED_WITHOUT_ROWS.search(definition) and not await self._session.query(
            f"SELECT 1 FROM {quote_name(*table)} LIMIT 1"
        ):
            return None
        if await self._session.value("@@global.old_alter_table"):  # the applier would rebuild it
            return hazard
        return None if await self._source.is_unchanged(table) else hazard

    async def _definitions(self, transaction: _Transaction) -> dict[TableName, str] | None:
        """Return SHOW CREATE TABLE for the statement's existing tables; None if they are unknown."""
        definitions = {}
        for table in tables_of(transaction.statement, transaction.database):
            name = quote_name(*table)
            try:
                (row,) = await query_client_text(self._session, f"SHOW CREATE TABLE {name}")
                definitions[TableName(*table)] = row.get("Create Table", "")
            except SqlError as error:
                # A name outside ASCII may be in the client's character set.
                if error.number != _NO_SUCH_TABLE or not name.isascii():
                    return None
        return definitions

    async def _next_transaction(self, status: Row) -> _Transaction:
        """Return the first transaction that is not applied. With several workers, the position may be earlier."""
        executed, gtid, has_begun = gtids.text_of(status["Executed_Gtid_Set"]), "", False
        events = self._events(status["Relay_Log_File"], status["Relay_Log_Pos"])
        while True:
            kind, info = await anext(events)
            if kind.startswith("Gtid"):
                found = info.split("'")[1]
                gtid = "" if gtids.is_within(found, executed) else found
            elif not gtid:
                continue
            elif info == "BEGIN":
                has_begun = True
            elif kind == "Query" and (query := _QUERY.fullmatch(info)):
                database = query[1] or ""
                unquoted = database[1:-1].replace("``", "`") if database.startswith("`") else database
                return _Transaction(gtid, query[2], unquoted, is_atomic=bool(query[3]) or has_begun)
            elif kind in ("Table_map", "Xid"):
                return _Transaction(gtid)

    async def _events(self, file: str, position: int) -> AsyncIterator[tuple[str, str]]:
        """Yield the type and text of each event. Raises SqlError after the last file."""
        skipped = 0
        while True:
            rows = await query_client_text(
                self._session,
                "SHOW RELAYLOG EVENTS IN %s FROM %s LIMIT %s, %s FOR CHANNEL ''",
                file,
                position,
                skipped,
                limit := max(skipped, _EVENTS_PER_QUERY),
            )
            for row in rows:
                yield row["Event_type"], row["Info"]
            skipped += len(rows)
            if len(rows) < limit:
                name, _, number = file.rpartition(".")
                file, position, skipped = f"{name}.{int(number) + 1:06}", 0, 0
