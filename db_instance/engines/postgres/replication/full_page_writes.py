"""Turns `full_page_writes` on once the WAL goes to a standby, a base backup or an archive outside the deployment.

The volume never tears a page, but their disks can, and only a page's image in the WAL repairs that. The default is a
file on the volume, so it outlasts a failover. It stays, because a base backup may be restored at any later time.
"""

from collections.abc import Iterable
from typing import Final

from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.configuration.settings import FULL_PAGES_FILE
from db_instance.engines.postgres.monitoring.monitor import MUST_LEAVE, Monitor
from db_instance.engines.postgres.postmaster import Postmaster
from db_instance.engines.postgres.replication.shipping import is_of_region
from runtime.logs import get_logger

events = get_logger("instance")

_CONSUMERS: Final = f"""
-- A new reader may connect before the writer has learned its name.
SELECT ARRAY(SELECT application_name FROM pg_stat_get_activity(NULL)
              WHERE backend_type = 'walsender' AND datid IS NULL AND backend_start < now() - interval '5 s') AS standbys,
       current_setting('archive_mode') <> 'off' OR EXISTS (SELECT FROM pg_stat_get_wal_senders() WHERE state = 'backup')
         OR EXISTS (SELECT FROM pg_get_replication_slots() WHERE slot_type = 'physical' AND NOT temporary
                       AND NOT starts_with(slot_name, 'sixfold_')) AS keeps_copy,
       {MUST_LEAVE}
"""

_WRITE: Final = (
    f"cd .. && echo full_page_writes = on > {FULL_PAGES_FILE}.new && sync {FULL_PAGES_FILE}.new"
    f" && mv {FULL_PAGES_FILE}.new {FULL_PAGES_FILE} && sync ."
)


class FullPageWrites:
    """Watches the consumers of the WAL in one run of a writer or a reader."""

    def __init__(self, server: Postmaster, monitor: Monitor) -> None:
        self._server = server
        self._monitor = monitor
        self._instances: set[str] = set()
        self._is_requested = False

    def note_instances(self, names: Iterable[str]) -> None:
        """Earlier names are kept, because the WAL sender of a lost reader outlasts that reader's removal."""
        self._instances.update(names)

    async def update(self) -> None:
        """Call this regularly. Raises psycopg.Error."""
        if not self._is_requested and await self.has_consumer():
            self.request()

    async def has_consumer(self) -> bool:
        """Return whether this server's WAL leaves the deployment. Raises psycopg.Error."""
        row = await self._monitor.query(_CONSUMERS)
        self._monitor.load_queries += 1
        return row.keeps_copy or not all(it in self._instances or is_of_region(it) for it in row.standbys)

    def request(self) -> None:
        if not self._is_requested:
            self._is_requested = True
            self._server.run_in_background(self._turn_on())

    async def _turn_on(self) -> None:
        try:
            if not await self._server.data.read_marker(FULL_PAGES_FILE):
                await self._server.data.run(_WRITE)
                events.info("wal.full_pages")
        except EngineError:
            self._is_requested = False  # the next update tries again
        else:
            await self._server.reload()
