"""MySQL as the target of an import: the writer replicates the source's binary log by GTID.

The position is the volume's executed GTIDs, so every new writer continues where the last one has stopped.
"""

import asyncio
import re
from typing import Any, Final

import pymysql
from pymysql.converters import escape_str

from cluster.engines.mysql_definers import create_placeholder
from cluster.imports import Import, ImportPhase, ImportSource, ImportStatus
from db_instance.engines.engine import EngineError
from db_instance.engines.import_lag import ImportLag
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.mysql.configuration.accounts import Series
from db_instance.engines.mysql.replication.import_applier import (
    APPLIER,
    DROP_APPLIER,
    OBJECTS_OF_APPLIER,
    SYSTEM_ACCOUNTS,
    allow_any_definer,
    create_applier,
    explained,
    forbid_any_definer,
    is_foreign,
    missing_definer,
    needs_ordinary_definer,
)
from db_instance.engines.mysql.replication.replica import FORGET_SOURCE, Replication
from db_instance.engines.mysql.sessions import root_session
from db_instance.engines.paths import IMPORT_AUTHORITY, LOCAL
from runtime.clock import Clock
from runtime.sql.mysql import connect_to_source
from volume.limits import READER_STALL_S

_RETRY_S: Final = 10.0
_POLL_S: Final = 0.01
_SOURCE_S_MAX: Final = 5

_FAILURES: Final = """
SELECT applying_transaction AS gtid, last_error_number AS number, last_error_message AS message
  FROM performance_schema.replication_applier_status_by_worker WHERE last_error_number <> 0
"""
_IS_APPLYING: Final = "SELECT 1 FROM performance_schema.replication_applier_status WHERE service_state = 'ON'"
_SKIP: Final = "STOP REPLICA; SET gtid_next = %s; BEGIN; COMMIT; SET gtid_next = AUTOMATIC"
"""`replica_skip_errors` would leave gaps in the executed GTIDs."""


class MysqlFollower:
    """The `SourceFollower` of MySQL (db_instance/management/importing.py)."""

    def __init__(self, folder: LocalDirectory, series: Series, clock: Clock) -> None:
        self._folder = folder
        self._series = series
        self._session = root_session(folder)
        self._clock = clock
        self._started: Import | None = None
        self._started_s = 0.0
        self._placeholders: dict[tuple[str, str], str] = {}
        """The accounts that exist only until the transaction with this GTID has been applied."""
        self._channel = Replication(self._session, clock, "", "")
        """Only reads the state of the channel."""
        self._source: pymysql.Connection[Any] | None = None
        self._lag = ImportLag[str]()

    def prepare(self, desired: Import | None) -> None:
        if desired is None:
            (self._folder.path / IMPORT_AUTHORITY).unlink(missing_ok=True)
        else:
            self._folder.write(IMPORT_AUTHORITY, desired.source.authority.encode())

    async def reconcile(self, desired: Import) -> ImportStatus:
        status = ImportStatus(str(desired.source), desired.phase)
        if desired != self._started:
            await self._restart(desired)
        await self._drop_placeholders(all=desired.phase is not ImportPhase.FOLLOWING)
        if desired.phase is not ImportPhase.FOLLOWING:
            self._lag = ImportLag()
            return status
        state = await self._channel.state()
        if state.has_stopped and (
            await self._resolve_failure(desired.source.database) or await self._apply_with_definer(desired)
        ):
            await self._restart(desired)
            return await self._with_lag(status, desired.source)
        if state.has_stopped and self._clock.monotonic() > self._started_s + _RETRY_S:
            await self._restart(desired)  # the user may have removed the cause
        error = explained(state.error)
        if not error and state.silent_s > READER_STALL_S:
            error = f"the source has sent nothing for {state.silent_s:.0f} s"
        return await self._with_lag(status._replace(error=error), desired.source)

    async def _with_lag(self, status: ImportStatus, source: ImportSource) -> ImportStatus:
        """Ask the source, because a replica knows nothing of the transactions that it has not received."""
        session, self._source = self._source, None  # after a cancellation, the thread still has it
        try:
            self._source, end = await asyncio.to_thread(_executed_gtids, session, source)
        except (pymysql.Error, OSError) as error:
            raise EngineError(status.error or f"cannot query the source: {error}") from error
        return await self._lag.measure(status, end, self._clock.monotonic(), self._has_applied)

    async def _has_applied(self, gtids: str) -> bool:
        return bool(await self._session.value("gtid_subset(%s, @@gtid_executed)", gtids))

    async def _resolve_failure(self, database: str) -> bool:
        """Skip a failed statement that does not concern the database, or provide the definer that one needs.

        Return False if there is neither.
        """
        for each in await self._session.query(_FAILURES):
            if is_foreign(each["number"], each["message"], database):
                await self._session.query(_SKIP, each["gtid"])
                return True
            if (account := missing_definer(each["message"])) and account not in self._placeholders:
                for statement in create_placeholder(account, database):
                    await self._session.query(statement)
                self._placeholders[account] = each["gtid"]
                return True
        return False

    async def _apply_with_definer(self, desired: Import) -> bool:
        """Apply a statement that has failed because it changes a routine, view, trigger or event of an ordinary account.

        Return False if there is none, or if it has failed again for a reason that cannot be resolved.
        """
        system = [(each["user"], each["host"]) for each in await self._session.query(SYSTEM_ACCOUNTS)]
        failures = await self._session.query(_FAILURES)
        gtids = [it["gtid"] for it in failures if needs_ordinary_definer(it["number"], it["message"], system)]
        # Parallel workers may have left out an earlier transaction, which must not run with the privilege.
        if not gtids or not await self._apply_until("SQL_BEFORE_GTIDS", gtids[0]):
            return False
        await self._refuse_objects_of_applier()
        self._started = None  # after an interruption, the next restart takes the privilege away
        await self._session.query(allow_any_definer(self._series))
        is_applied = await self._apply_until("SQL_AFTER_GTIDS", gtids[0])
        await self._session.query(forbid_any_definer(self._series))
        self._started = desired
        return is_applied or await self._resolve_failure(desired.source.database)

    async def _apply_until(self, limit: str, gtid: str) -> bool:
        """Apply the relay log up to this limit. Return False if a transaction fails."""
        await self._session.query(f"START REPLICA SQL_THREAD UNTIL {limit} = %s", gtid)
        while await self._session.query(_IS_APPLYING):
            await self._clock.sleep(_POLL_S)
        return not await self._session.query(_FAILURES)

    async def _refuse_objects_of_applier(self) -> None:
        if found := await self._session.query(OBJECTS_OF_APPLIER):
            raise EngineError(
                f"drop {found[0]['name']}, whose definer is the import's own account, {APPLIER}"
            )

    async def _create_applier(self) -> None:
        """The lock keeps other sessions from using the account before it has SYSTEM_USER. `close` releases it, too."""
        await self._session.query(f"LOCK INSTANCE FOR BACKUP; {DROP_APPLIER}")
        await self._refuse_objects_of_applier()
        await self._session.query(f"{create_applier(self._series)}; UNLOCK INSTANCE")

    async def _drop_placeholders(self, *, all: bool) -> None:
        for account, gtid in list(self._placeholders.items()):
            if all or await self._has_applied(gtid):
                await self._session.query("DROP USER IF EXISTS %s@%s", *account)
                del self._placeholders[account]

    async def _restart(self, desired: Import) -> None:
        self._started = None
        await self._session.query(
            f"STOP REPLICA; {FORGET_SOURCE}; CHANGE REPLICATION FILTER REPLICATE_WILD_DO_TABLE = ()"
        )
        if desired.phase is ImportPhase.FOLLOWING:
            if copied := await self._session.value("gtid_subtract(%s, @@gtid_executed)", desired.position):
                await self._session.query("SET GLOBAL gtid_purged = %s", f"+{copied}")
                await self._session.query("FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS")  # for the next reader
            await self._create_applier()
            for statement in _start_statements(desired.source):
                await self._session.query(statement)
        else:
            await self._session.query(DROP_APPLIER)
        self._started, self._started_s = desired, self._clock.monotonic()

    def close(self) -> None:
        self._session.close()
        if self._source is not None:
            self._source.close()
            self._source = None


def _executed_gtids(
    session: "pymysql.Connection[Any] | None", source: ImportSource
) -> tuple["pymysql.Connection[Any]", str]:
    """This uses PyMySQL, because aiomysql continues without TLS if a server offers none."""
    session = session or connect_to_source(source, connect_timeout=_SOURCE_S_MAX, read_timeout=_SOURCE_S_MAX)
    with session.cursor() as cursor:
        cursor.execute("SELECT @@global.gtid_executed")
        return session, str(cursor.fetchall()[0][0])


def _start_statements(source: ImportSource) -> list[str]:
    """Return the statements that replicate the source's database. The password is stored in no table."""
    tables = re.sub(r"[\\%_]", r"\\\g<0>", source.database) + ".%"
    authority = f"{LOCAL}/{IMPORT_AUTHORITY}" if source.authority else ""
    return [
        f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = {escape_str(source.host)}, SOURCE_PORT = {source.port},"
        f" SOURCE_SSL = {source.sslmode != 'disable':d}, SOURCE_SSL_CA = {escape_str(authority)},"
        f" SOURCE_SSL_VERIFY_SERVER_CERT = {source.sslmode == 'verify-full':d}, GET_SOURCE_PUBLIC_KEY = 1,"
        f" PRIVILEGE_CHECKS_USER = {APPLIER}, REQUIRE_TABLE_PRIMARY_KEY_CHECK = OFF,"
        " SOURCE_AUTO_POSITION = 1, SOURCE_CONNECT_RETRY = 5, SOURCE_RETRY_COUNT = 0, SOURCE_HEARTBEAT_PERIOD = 0.5",
        f"CHANGE REPLICATION FILTER REPLICATE_WILD_DO_TABLE = ({escape_str(tables)})",
        "SET sql_notes = 0",  # MySQL warns about a password on this connection, which is a UNIX socket
        f"START REPLICA USER = {escape_str(source.user)} PASSWORD = {escape_str(source.password)}",
    ]
