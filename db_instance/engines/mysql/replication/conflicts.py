"""Disconnects the clients whose locks block replication, as Aurora and PostgreSQL's hot standby do."""

from contextlib import suppress
from typing import Final

from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.sessions import IS_CLIENT, SqlError, SqlSession
from runtime.clock import Clock
from runtime.logs import get_logger

events = get_logger("instance")

CONFLICT_S_MAX: Final = 10.0
"""How long clients may delay a received transaction. New queries of a table queue behind its waiting ALTER TABLE."""

_POSITIONS: Final = """
SELECT received_transaction_set AS received, @@global.gtid_executed AS executed
  FROM performance_schema.replication_connection_status WHERE channel_name = %s
"""

_BLOCKERS: Final = f"""
WITH applier AS (
  SELECT thread_id, processlist_state AS state FROM performance_schema.threads
   WHERE name IN ('thread/sql/replica_sql', 'thread/sql/replica_worker')
), blocker AS (
  -- Open transactions, running queries, LOCK TABLES and FLUSH TABLES WITH READ LOCK hold metadata locks.
  SELECT held.owner_thread_id AS thread_id
    FROM applier
    JOIN performance_schema.metadata_locks AS wanted ON wanted.owner_thread_id = thread_id
    JOIN performance_schema.metadata_locks AS held ON held.object_type = wanted.object_type
     AND held.object_schema <=> wanted.object_schema AND held.object_name <=> wanted.object_name
   WHERE wanted.lock_status = 'PENDING' AND held.lock_status = 'GRANTED'
     AND (wanted.lock_type IN ('EXCLUSIVE', 'SHARED_NO_READ_WRITE')
          OR held.lock_type NOT IN ('SHARED_READ', 'SHARED_WRITE', 'SHARED_HIGH_PRIO', 'INTENTION_EXCLUSIVE'))
  UNION
  -- SELECT ... FOR SHARE and serializable transactions hold row locks.
  SELECT blocking_thread_id FROM applier JOIN performance_schema.data_lock_waits ON requesting_thread_id = thread_id
  UNION
  -- FLUSH TABLES waits for whoever keeps a table open. MySQL does not say for whom, so short queries are spared.
  SELECT owner_thread_id
    FROM performance_schema.table_handles JOIN performance_schema.threads ON thread_id = owner_thread_id
   WHERE EXISTS (SELECT 1 FROM applier WHERE state = 'Waiting for table flush')
     AND NOT processlist_state <=> 'Waiting for table flush'
     AND (processlist_command = 'Sleep' OR processlist_time >= {CONFLICT_S_MAX / 2})
)
SELECT id, user, host FROM performance_schema.processlist
 WHERE {IS_CLIENT} AND id IN (SELECT processlist_id FROM performance_schema.threads JOIN blocker USING (thread_id))
"""


class ApplierWatch:
    """Measures the delay of one replication channel's applier, and resolves its conflicts with clients.

    The delay is the time since this instance saw transactions in the relay log that are still not applied. It does not
    depend on the source's clock.
    """

    def __init__(self, session: SqlSession, clock: Clock, channel: str = "") -> None:
        self.disconnected = 0
        """The number of client sessions that were disconnected."""
        self._session = session
        self._clock = clock
        self._channel = channel
        self._awaited = gtids.NONE
        self._since_s = 0.0

    async def resolve_conflicts(self) -> float:
        """Return the applier's delay in seconds. Call this regularly. Raises SqlError."""
        delay_s = await self._delay_s()
        if delay_s >= CONFLICT_S_MAX:
            for row in await self._session.query(_BLOCKERS):
                with suppress(SqlError):  # the client has disconnected by itself
                    await self._session.query("KILL %s", row["id"])
                    self.disconnected += 1
                    events.warning("replication.conflict", user=row["user"], client=row["host"])
        return delay_s

    async def _delay_s(self) -> float:
        rows, now_s = await self._session.query(_POSITIONS, self._channel), self._clock.monotonic()
        if not rows:
            return 0.0
        if gtids.is_within(self._awaited, gtids.text_of(rows[0]["executed"])):
            self._awaited, self._since_s = gtids.text_of(rows[0]["received"]), now_s
        return now_s - self._since_s
