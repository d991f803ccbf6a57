"""What a writer keeps up to date in its databases: stale indexes, statistics and Aurora's functions."""

from typing import Final

import psycopg

from cluster.engine import StaleIndex
from db_instance.engines.engine import (
    EngineError,
)
from db_instance.engines.postgres.clients.topology import EDITION, INSTALLED, install_everywhere
from db_instance.engines.postgres.postmaster import ICU, Postmaster
from db_instance.engines.postgres.upgrade.collation import mark_stale_indexes
from db_instance.engines.postgres.upgrade.statistics import MISSING_STATISTICS, complete_statistics
from runtime.logs import get_logger
from runtime.loops import ErrorLog

events = get_logger("instance")

_RETRY_S: Final = 10.0
_INDEX_CHECK_S: Final = 2.0


class Maintenance:
    """The background work of a writer that is ready."""

    def __init__(self, server: Postmaster) -> None:
        self.stale_indexes: tuple[StaleIndex, ...] = ()
        self._server = server
        self._data = server.data
        self._sessions = server.sessions
        self._clock = server.clock

    async def begin(self, connection: psycopg.AsyncConnection) -> None:
        """Mark the indexes that clients must not use, lift the server's restrictions, and start the rest."""
        if await self._server.has_new_icu():
            self.stale_indexes = await mark_stale_indexes(self._sessions, new_icu=True)
        elif await self._data.read_marker(MISSING_STATISTICS):  # `reindex` may follow an upgrade at once
            self.stale_indexes = await mark_stale_indexes(self._sessions)
        if await self._data.read_marker(ICU) != self._server.binaries.icu:
            await self._data.write_marker(ICU, self._server.binaries.icu)
        self._server.restrictions.close()
        if self._server.refuses_clients:
            await connection.execute("SELECT pg_reload_conf()")
        self._server.run_in_background(self._watch_indexes())
        self._server.run_in_background(complete_statistics(self._data, self._sessions, self._clock))
        if (await self._data.read(INSTALLED)).strip() != EDITION.encode():
            self._server.run_in_background(self._install_functions())

    async def _install_functions(self) -> None:
        while True:
            with ErrorLog("functions.not_installed", psycopg.Error, EngineError):
                await install_everywhere(
                    self._sessions, aurora_defaults=self._server.parameters.aurora_defaults.are_on
                )
                return await self._data.write_marker(f"data/{INSTALLED}", EDITION)
            await self._clock.sleep(_RETRY_S)

    async def _watch_indexes(self) -> None:
        """Check for stale indexes once, and then repeatedly until all of them are rebuilt."""
        while True:
            try:
                databases = {each.database for each in self.stale_indexes}
                self.stale_indexes = await mark_stale_indexes(self._sessions, only=databases)
                if not self.stale_indexes:
                    return
            except psycopg.Error as error:
                events.warning("indexes.not_checked", reason=str(error))
                await self._clock.sleep(_RETRY_S)
            await self._clock.sleep(_INDEX_CHECK_S)
