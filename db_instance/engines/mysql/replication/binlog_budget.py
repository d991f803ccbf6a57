"""Purges the oldest binary logs when they exceed their part of the history budget.

They are files of the volume, so a day of them can fill the disks. A retention that the user has chosen always holds.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from db_instance.engines.mysql.configuration.aurora import RETENTION_S
from db_instance.engines.mysql.configuration.settings import DEFAULTS
from db_instance.engines.mysql.sessions import SqlError, SqlSession
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog

events = get_logger("instance")

EXPIRY: Final = "binlog_expire_logs_seconds"
AUTO_PURGE: Final = "binlog_expire_logs_auto_purge"

_ROUND_S: Final = 60.0
"""A log is purged one round after it has exceeded the limit, because a reader that is starting may still need it."""


def first_kept(sizes: Sequence[int], limit: int) -> int:
    """Return the index of the oldest log that fits into the limit with all later ones. The newest always stays."""
    first, total = 0, sum(sizes)
    while total > limit and first < len(sizes) - 1:
        first, total = first + 1, total - sizes[first]
    return first


class BinlogBudget:
    """`is_configured` returns whether the user's parameters choose a retention."""

    def __init__(self, session: SqlSession, clock: Clock, is_configured: Callable[[], bool]) -> None:
        self.bytes_max = 0
        """0 for no limit."""
        self._session = session
        self._clock = clock
        self._is_configured = is_configured
        self._purge_to = ""

    async def run(self, *, has_aurora_defaults: bool) -> None:
        errors = ErrorLog("binlog.not_purged", SqlError)
        while True:
            await self._clock.sleep(_ROUND_S)
            with errors:
                await self.reconcile(has_aurora_defaults=has_aurora_defaults)

    async def reconcile(self, *, has_aurora_defaults: bool) -> None:
        """Run one round. Raises SqlError."""
        purge_to, self._purge_to = self._purge_to, ""
        if not self.bytes_max or self._is_configured():
            return
        with closing(self._session):
            retention_s = RETENTION_S if has_aurora_defaults else "0"
            is_default = f"@@{EXPIRY} = {DEFAULTS[EXPIRY]} AND @@{AUTO_PURGE} AND {retention_s} = 0"
            if not await self._session.value(is_default):
                return
            if purge_to:  # MySQL stops at a log that a replica is reading
                await self._session.query("PURGE BINARY LOGS TO %s", purge_to)
                events.info("binlog.purged", before=purge_to, bytes_max=self.bytes_max)
            logs = await self._session.query("SHOW BINARY LOGS")
        if first := first_kept([each["File_size"] for each in logs], self.bytes_max):
            self._purge_to = logs[first]["Log_name"]
