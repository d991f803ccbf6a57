"""Checks that schema changes have had the same result on a secondary region or a multi-writer member as on its source.

The binary log has a schema change as a statement, without the physical order of the rows and without most of the
session's settings. Its text does not tell whether that matters, and these servers cannot take their source's pages.
So each table that they build is compared with the source's.
"""

import json
import random
from contextlib import closing
from typing import Final, NamedTuple

from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.files.data import MysqlData
from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.replication.table_builds import OF_WEEKS, Build, tables_named
from db_instance.engines.mysql.replication.table_comparison import ALLOW_COMPARISON, TableComparison
from db_instance.engines.mysql.sessions import Row, SqlError, SqlSession
from runtime.clock import Clock, until_tick
from runtime.logs import get_logger
from runtime.loops import ErrorLog, Signal

events = get_logger("instance")

_MARKER: Final = "compared"
"""A marker file with JSON: InnoDB's ids of the tables that need no comparison, and the mismatch if there is one."""

_POLL_S: Final = 1.0
_PAUSE_S_MAX: Final = 30.0
_PAUSE_PER_TABLE_S: Final = 0.005
"""Reading InnoDB's catalog opens every table, so a large one is read less often."""
_FAILURES_MAX: Final = 6
"""After this many failures in a row, `status` shows the last one. A series of schema changes causes a few."""

RUNNING_SCHEMA_CHANGES: Final = (
    "SELECT owner_thread_id FROM performance_schema.metadata_locks WHERE object_type = 'TABLE'"
    " AND lock_type IN ('SHARED_UPGRADABLE', 'SHARED_NO_WRITE', 'EXCLUSIVE')"
)
_SCHEMA_CHANGES: Final = (
    "SHOW GLOBAL STATUS WHERE variable_name RLIKE '^Com_((alter|create)_(table|index|view)|optimize|truncate)$'",
    RUNNING_SCHEMA_CHANGES,
)
"""The results change when a schema change begins or finishes. In between, the catalog is read only rarely."""


class Mismatch(NamedTuple):
    """A table that differs from the source's."""

    description: str
    stored_name: str
    source_version: list[int]
    """The table is compared again when this changes."""


class ReplayCheck:
    """Compares the new tables of one run of a server with its source's, and stores the results on the volume."""

    def __init__(
        self, data: MysqlData, session: SqlSession, comparison: TableComparison, clock: Clock
    ) -> None:
        self.mismatch: Mismatch | None = None
        self.awaits_repair = False
        """True while the source still has the table of the mismatch as it was."""
        self.pending = ""
        """The table that has to be compared next."""
        self.failure = ""
        """Why the comparison keeps failing."""
        self._data = data
        self._session = session
        self._comparison = comparison
        self._clock = clock
        self._known: set[int] = set()
        self._schema_changes: list[Row] = []
        self._next_read_s = 0.0
        self._stored = ""
        self._checked = gtids.NONE
        self._due = Signal()

    async def load(self) -> None:
        """Call this before replication starts. The first time, all tables are copies of the source's pages."""
        self._stored = await self._data.read_marker(_MARKER)
        if self._stored:
            found = json.loads(self._stored)
            self._known = set(found["known"])
            self.mismatch = found["mismatch"] and Mismatch(*found["mismatch"])
            self.awaits_repair = self.mismatch is not None
        else:
            with closing(self._comparison):
                self._known = _ids_of(await self._comparison.own.builds())
            await self._store()

    def covers(self, position: str) -> bool:
        """Return True if all tables that were built up to these GTIDs equal the source's. Otherwise hurry the check."""
        if self.mismatch is None and gtids.is_within(position, self._checked):
            return True
        if self.mismatch is None and not self.failure:
            self._next_read_s = 0.0
            self._due.set()
        return False

    async def run(self) -> None:
        """Check until cancelled."""
        failures = 0
        while True:
            try:
                await self._check()
            except EngineError as error:
                failures = min(failures + 1, _FAILURES_MAX)
                if failures == _FAILURES_MAX:
                    if not self.failure:
                        events.warning("replication.not_compared", table=self.pending, reason=str(error))
                    self.failure = f"cannot compare {self.pending or 'its tables'}: {error}"
                await self._due.wait(min(_PAUSE_S_MAX, 2.0**failures) * random.uniform(0.5, 1))
            else:
                failures, self.failure = 0, ""
                pause_s = min(_PAUSE_S_MAX, _POLL_S + int(len(self._known) * _PAUSE_PER_TABLE_S))
                await self._due.wait(until_tick(pause_s))

    async def _check(self) -> None:
        executed = gtids.text_of(await self._session.value("@@global.gtid_executed"))
        if executed == self._checked and self.mismatch is None:
            return
        changes = [row for query in _SCHEMA_CHANGES for row in await self._session.query(query)]
        if changes == self._schema_changes and self._clock.monotonic() < self._next_read_s:
            return
        self._next_read_s = 0.0
        with closing(self._comparison):
            if self.mismatch is not None:
                source = self._comparison.source
                version = await source.version_of(self.mismatch.stored_name, await source.builds())
                self.awaits_repair = version == self.mismatch.source_version
                if self.awaits_repair:
                    return
                await self._comparison.catch_up()
            if await self._compare_new_tables(changes):
                if self.mismatch is not None:
                    events.info("replication.mismatch_repaired")
                self._checked, self.mismatch, self.pending = executed, None, ""
                self._next_read_s = self._clock.monotonic() + _PAUSE_S_MAX
        await self._store()

    async def _compare_new_tables(self, changes: list[Row]) -> bool:
        """Return True if all are equal. A table that cannot be compared now does not hold up the others."""
        builds = await self._comparison.own.builds()
        if changes != self._schema_changes:  # the source's mode may have changed while ours has not
            self._known -= _ids_of({name: it for name, it in builds.items() if name.startswith(OF_WEEKS)})
            self._schema_changes = changes
        new = {name: build for name, build in builds.items() if build.is_new(self._known)}
        self._known = _ids_of({name: builds[name] for name in builds.keys() - new.keys()})
        if not new:
            return True
        tables, equal, failed = await self._comparison.own.tables(), {}, {}
        self.pending = str(next((it for name in new for it in tables_named(name, tables)), ""))
        of_source = await self._comparison.source.builds()
        for name, build in new.items():
            try:
                # This must be older than the verdict, or a repair between the two would go unnoticed.
                version = await self._comparison.source.version_of(name, of_source)
                for table in tables_named(name, tables):
                    self.pending = str(table)
                    if what := await self._comparison.difference(table, name, build):
                        events.error("replication.mismatch", table=str(table), differs_in=what)
                        self.mismatch = Mismatch(f"the {what} of {table}", name, version)
                        self.awaits_repair = True
                        return False
                    equal[name] = build
            except EngineError as error:
                equal.pop(name, None)
                failed[self.pending] = error
        # A result is void if another table has taken the name meanwhile.
        later = await self._comparison.own.builds()
        self._known |= _ids_of({name: build for name, build in equal.items() if later.get(name) == build})
        if failed:
            self.pending, last = failed.popitem()
            raise last
        return all(later.get(name) == equal.get(name) == build for name, build in new.items())

    async def _store(self) -> None:
        text = json.dumps({"known": sorted(self._known), "mismatch": self.mismatch})
        if text != self._stored:
            await self._data.write_marker(_MARKER, text)
            self._stored = text


def _ids_of(builds: dict[str, Build]) -> set[int]:
    return {id for build in builds.values() for id in build.ids}


async def forget_comparisons(data: MysqlData) -> None:
    """Call this before a server starts as a source, whose tables are right by definition."""
    if await data.read_marker(_MARKER):
        await data.write_marker(_MARKER, "")


async def allow_comparisons(session: SqlSession, clock: Clock) -> None:
    """Give a source's replicas the privileges for their checks, and close the session."""
    errors = ErrorLog("replication.not_compared", SqlError)
    with closing(session):
        while True:
            with errors:
                await session.query(ALLOW_COMPARISON)
                return
            await clock.sleep(until_tick(_POLL_S))
