"""Maintains the binary log of a database with Aurora's defaults, whose users can set its retention and reset it."""

from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Final

from db_instance.engines.mysql.configuration.accounts import REPLICA
from db_instance.engines.mysql.configuration.aurora import RETENTION_S
from db_instance.engines.mysql.replication.binlog_budget import AUTO_PURGE, EXPIRY
from db_instance.engines.mysql.sessions import SqlError, SqlSession
from db_instance.engines.mysql.startup.copies import purging
from runtime.clock import Clock, until_tick
from runtime.logs import get_logger

events = get_logger("instance")

_POLL_S: Final = 2.0

_STATE: Final = f"""
SELECT {RETENTION_S} AS retention_s, @@{EXPIRY} AS expiry_s, @@{AUTO_PURGE} AS purges,
       gtid_subset(%s, @@global.gtid_executed) AS has_history
"""


class BinlogKeeper:
    """Applies the stored retention, and makes replicas start over after RESET BINARY LOGS AND GTIDS.

    `settings` returns those of the user and the role, over the defaults. `purged_gtid` is that of copies.py; it is
    empty unless this server is the only source of its replicas.
    """

    def __init__(
        self, session: SqlSession, clock: Clock, settings: Callable[[], Mapping[str, str]], purged_gtid: str
    ) -> None:
        self._session = session
        self._clock = clock
        self._settings = settings
        self._purged_gtid = purged_gtid

    async def run(self) -> None:
        with closing(self._session):
            while True:
                with suppress(SqlError):  # the next round retries
                    await self._reconcile()
                await self._clock.sleep(until_tick(_POLL_S))

    async def _reconcile(self) -> None:
        (row,) = await self._session.query(_STATE, self._purged_gtid)
        if not row["has_history"]:
            await self._refuse_replicas()
        settings = self._settings()
        configured_s = int(settings[EXPIRY]) if settings[EXPIRY].isdigit() else row["expiry_s"]
        wanted_s = configured_s and max(configured_s, int(row["retention_s"]))  # 0 keeps logs forever
        if wanted_s != row["expiry_s"]:
            await self._session.query(f"SET GLOBAL {EXPIRY} = %s", wanted_s)
        if AUTO_PURGE not in settings and not row["purges"]:
            await self._session.query(f"SET GLOBAL {AUTO_PURGE} = ON")

    async def _refuse_replicas(self) -> None:
        """After a reset the server reuses GTIDs, so its replicas would skip new transactions without an error."""
        events.warning("binlog.reset", effect="readers restart, and secondary regions must be created again")
        for statement in purging(self._purged_gtid):
            await self._session.query(statement)
        for row in await self._session.query(
            f"SELECT id AS id FROM performance_schema.processlist WHERE user = '{REPLICA}'"
        ):
            with suppress(SqlError):  # the replica has disconnected by itself
                await self._session.query("KILL %s", row["id"])
