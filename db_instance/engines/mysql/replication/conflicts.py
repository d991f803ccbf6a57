"""Disconnects the clients whose locks block replication, as Aurora and PostgreSQL's hot standby do.

InnoDB also takes shared row locks that nobody has asked for: in each statement other than SELECT, such as CREATE
TEMPORARY TABLE ... SELECT, and in serializable transactions. No setting prevents that at REPEATABLE READ. A reader
leaves the endpoints while its applier waits for these implicit locks, and lets their session finish.

READ COMMITTED as the readers' default would avoid only some of these locks, and would take the consistent
snapshot from every transaction.
"""

from contextlib import suppress
from typing import Final

from db_instance.engines.mysql.replication import gtids
from db_instance.engines.mysql.sessions import IS_CLIENT, Row, SqlError, SqlSession
from runtime.clock import Clock
from runtime.logs import get_logger
from volume.limits import READER_DELAY_S_MAX

events = get_logger("instance")

CONFLICT_S_MAX: Final = 10.0
"""How long clients may delay a received transaction. New queries of a table queue behind its waiting ALTER TABLE."""

_APPLIES_SLOWLY: Final = """EXISTS (SELECT 1 FROM performance_schema.replication_applier_status_by_worker
  WHERE applying_transaction <> '' AND applying_transaction_start_apply_timestamp < now(6) - INTERVAL 0.5 SECOND)"""
"""Notices a wait one call earlier than the delay does."""

POSITIONS: Final = """
SELECT received_transaction_set AS received, @@global.gtid_executed AS executed
  FROM performance_schema.replication_connection_status WHERE channel_name = %s
"""

_BLOCKERS: Final = f"""
WITH applier AS (
  SELECT thread_id, processlist_state AS state FROM performance_schema.threads
   WHERE name IN ('thread/sql/replica_sql', 'thread/sql/replica_worker')
), blocker AS (
  -- Open transactions, running queries, LOCK TABLES and FLUSH TABLES WITH READ LOCK hold metadata locks.
  SELECT held.owner_thread_id AS thread_id, FALSE AS is_implicit
    FROM applier
    JOIN performance_schema.metadata_locks AS wanted ON wanted.owner_thread_id = thread_id
    JOIN performance_schema.metadata_locks AS held ON held.object_type = wanted.object_type
     AND held.object_schema <=> wanted.object_schema AND held.object_name <=> wanted.object_name
   WHERE wanted.lock_status = 'PENDING' AND held.lock_status = 'GRANTED'
     AND (wanted.lock_type IN ('EXCLUSIVE', 'SHARED_NO_READ_WRITE')
          OR held.lock_type NOT IN ('SHARED_READ', 'SHARED_WRITE', 'SHARED_HIGH_PRIO', 'INTENTION_EXCLUSIVE'))
  UNION
  -- A row lock counts as implicit unless the statement that took it is still known, and has asked for it.
  SELECT blocking_thread_id, NOT EXISTS (
           SELECT 1 FROM (TABLE performance_schema.events_statements_current
                          UNION ALL TABLE performance_schema.events_statements_history) AS known
            WHERE known.thread_id = blocking_thread_id AND digest_text RLIKE 'FOR SHARE|LOCK IN SHARE MODE'
              AND blocking_event_id BETWEEN event_id AND coalesce(end_event_id, blocking_event_id))
    FROM applier JOIN performance_schema.data_lock_waits ON requesting_thread_id = thread_id
  UNION
  -- FLUSH TABLES waits for whoever keeps a table open. MySQL does not say for whom, so short queries are spared.
  SELECT owner_thread_id, FALSE
    FROM performance_schema.table_handles JOIN performance_schema.threads ON thread_id = owner_thread_id
   WHERE EXISTS (SELECT 1 FROM applier WHERE state = 'Waiting for table flush')
     AND NOT processlist_state <=> 'Waiting for table flush'
     AND (processlist_command = 'Sleep' OR processlist_time >= {CONFLICT_S_MAX / 2})
)
SELECT id, user, host, is_implicit, if(command = 'Sleep', time, 0) AS idle_s
  FROM performance_schema.processlist
  JOIN (SELECT processlist_id AS id, min(is_implicit) AS is_implicit
          FROM performance_schema.threads JOIN blocker USING (thread_id) GROUP BY processlist_id) AS found USING (id)
 WHERE {IS_CLIENT} ORDER BY id
"""

_IDLE_CLIENTS: Final = f"""
SELECT id, user, host FROM performance_schema.processlist
 WHERE {IS_CLIENT} AND command = 'Sleep' AND id NOT IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx)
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
            await self._disconnect(await self._session.query(_BLOCKERS))
        return delay_s

    async def _disconnect(self, clients: list[Row]) -> None:
        for row in clients:
            with suppress(SqlError):  # the client has disconnected by itself
                await self._session.query("KILL %s", row["id"])
                self.disconnected += 1
                events.warning("replication.conflict", user=row["user"], client=row["host"])

    async def _delay_s(self) -> float:
        rows, now_s = await self._session.query(POSITIONS, self._channel), self._clock.monotonic()
        if not rows:
            return 0.0
        if gtids.is_within(self._awaited, gtids.text_of(rows[0]["executed"])):
            self._awaited, self._since_s = gtids.text_of(rows[0]["received"]), now_s
        return now_s - self._since_s


class ReaderApplierWatch(ApplierWatch):
    """An ApplierWatch that waits for implicit row locks. That wait does not count as delay."""

    def __init__(self, session: SqlSession, clock: Clock) -> None:
        super().__init__(session, clock)
        self.waits_for = ""
        """The implicit locks that block the applier, until it has applied what it received meanwhile."""
        self._blocked_since_s = 0.0
        self.allowed_s = 0.0
        """The delay that a drill has asked for. Only what exceeds it counts."""
        self.lag_s = 0.0
        """The last measured delay, with the allowed part."""

    def allow_delay(self, delay_s: float) -> None:
        """A second more allows for the sampling in replay_delay.py. The measurement restarts, because a shorter delay leaves a backlog."""
        self.allowed_s, self._awaited = delay_s + 1 if delay_s else 0, gtids.NONE

    async def _delay_s(self) -> float:
        self.lag_s = await super()._delay_s()
        return max(0.0, self.lag_s - self.allowed_s)

    async def resolve_conflicts(self) -> float:
        delay_s, now_s = await self._delay_s(), self._clock.monotonic()
        is_late = delay_s > 0 or await self._session.value(_APPLIES_SLOWLY)
        blockers = await self._session.query(_BLOCKERS) if is_late else []
        spared = [each for each in blockers if each["is_implicit"] and each["idle_s"] < READER_DELAY_S_MAX]
        if not spared:
            if delay_s >= CONFLICT_S_MAX:
                await self._disconnect(blockers)
            elif not delay_s:
                self.waits_for = ""
            return delay_s
        if not self.waits_for:
            self._blocked_since_s = now_s
        self.waits_for = f"row locks of session {spared[0]['id']} ({spared[0]['user']})"
        if now_s - self._blocked_since_s > READER_DELAY_S_MAX:
            await self._disconnect(await self._session.query(_IDLE_CLIENTS))  # they reconnect to current data
        self._awaited = gtids.NONE
        return await self._delay_s()
