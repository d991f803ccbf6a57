"""Keeps a writer's list of the generated columns that may have other values on its replicas."""

from contextlib import closing
from typing import Final

from cluster.engines.mysql_names import quote_name
from cluster.engines.table_name import TableName
from db_instance.engines.engine import SessionDependentColumn
from db_instance.engines.mysql.replication.generated_columns import session_dependent
from db_instance.engines.mysql.replication.replay_check import RUNNING_SCHEMA_CHANGES
from db_instance.engines.mysql.sessions import Row, SqlError, SqlSession, query_client_text
from runtime.clock import Clock, until_tick
from runtime.loops import ErrorLog

_COLUMNS_MAX: Final = 100
_PAUSE_S: Final = 5.0
_PAUSE_PER_READ: Final = 20
"""A large catalog is read less often: the pause is this many times as long as the read."""

_BEGUN_SCHEMA_CHANGES: Final = (
    "SHOW GLOBAL STATUS WHERE variable_name RLIKE '^Com_((alter|create|drop|rename)_(table|index)|drop_db)$'"
)
_TABLES: Final = """
SELECT table_schema AS db, table_name AS name FROM information_schema.columns WHERE generation_expression <> ''
 UNION SELECT table_schema, table_name FROM information_schema.statistics WHERE expression IS NOT NULL ORDER BY 1, 2
"""
_WAS_DROPPED: Final = (1049, 1146)


class GeneratedColumnWatch:
    """Reads the catalog after the start and after schema changes. It sends no query while nothing commits."""

    def __init__(self, session: SqlSession, clock: Clock) -> None:
        self.columns: tuple[SessionDependentColumn, ...] = ()
        self.executed = ""
        """The server's GTIDs. The caller keeps them current."""
        self._session = session
        self._clock = clock
        self._changes: list[Row] = []
        self._is_settled = False

    async def run(self) -> None:
        """Watch until cancelled."""
        errors, checked = ErrorLog("replication.columns_not_listed", SqlError), None
        while True:
            await self._clock.sleep(until_tick(_PAUSE_S))
            if (executed := self.executed) != checked:
                began_s = self._clock.monotonic()
                with errors, closing(self._session):
                    await self._refresh()
                    checked = executed
                await self._clock.sleep(min(60.0, _PAUSE_PER_READ * (self._clock.monotonic() - began_s)))

    async def _refresh(self) -> None:
        queries = (_BEGUN_SCHEMA_CHANGES, RUNNING_SCHEMA_CHANGES)
        changes = [row for each in queries for row in await self._session.query(each)]
        # A statement is counted before it takes its lock, so one more read follows the next commit.
        if changes != self._changes or not self._is_settled:
            self.columns = await self._read()
            self._changes, self._is_settled = changes, changes == self._changes

    async def _read(self) -> tuple[SessionDependentColumn, ...]:
        return tuple(
            SessionDependentColumn(*table, name, tuple(settings))
            for table, _, found in await dependent_tables(self._session)
            for name, settings in found.items()
        )[:_COLUMNS_MAX]


async def dependent_tables(session: SqlSession) -> list[tuple[TableName, str, dict[str, list[str]]]]:
    """Return each table with such columns, its SHOW CREATE TABLE, and the settings of these columns."""
    tables = []
    for table in await query_client_text(session, _TABLES):
        try:
            (row,) = await query_client_text(session, f"SHOW CREATE TABLE {quote_name(*table.values())}")
        except SqlError as error:
            if error.number in _WAS_DROPPED:
                continue
            raise
        if found := session_dependent(definition := row.get("Create Table", "")):
            tables.append((TableName(*table.values()), definition, found))
    return tables
