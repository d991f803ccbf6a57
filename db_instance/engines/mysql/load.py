"""Reads the sessions of a running MySQL from performance_schema, for the database load.

MySQL records wait events only with instrumentation that slows down every row access. So a session's wait is derived
from its thread state and from the tables of locks. A read from storage has no state, and counts as CPU.
"""

from collections import defaultdict
from typing import Final

from cluster.load import CPU, SESSIONS_MAX, ClientSession
from db_instance.engines.load_source import ActiveSessions
from db_instance.engines.mysql.sessions import IS_CLIENT, Row, SqlSession

_CLIENTS: Final = f"""
(SELECT thread_id, processlist_id AS id, processlist_user AS user, processlist_host AS host, processlist_db AS db,
        processlist_command AS command, processlist_time AS seconds, processlist_state AS state,
        CAST(processlist_info AS BINARY) AS statement
   FROM performance_schema.threads WHERE processlist_id IS NOT NULL) AS thread
 WHERE {IS_CLIENT}"""

_IS_ACTIVE: Final = "command IN ('Query', 'Execute', 'Prepare', 'Fetch')"
_WAITS_FOR_ROW: Final = "thread_id IN (SELECT requesting_thread_id FROM performance_schema.data_lock_waits)"

_ACTIVE: Final = (
    f"SELECT state, statement, {_WAITS_FOR_ROW} AS waits_for_row FROM {_CLIENTS} AND {_IS_ACTIVE}"
)

_SESSIONS: Final = f"""
SELECT *, {_IS_ACTIVE} AS is_active, {_WAITS_FOR_ROW} AS waits_for_row,
       thread_id IN (SELECT thread_id FROM performance_schema.events_transactions_current
                      WHERE state = 'ACTIVE') AS in_transaction
  FROM {_CLIENTS} ORDER BY NOT (is_active OR in_transaction), seconds DESC LIMIT {SESSIONS_MAX}
"""

_BLOCKERS: Final = """
SELECT waiter, processlist_id AS blocker FROM (
  SELECT requesting_thread_id AS waiter, blocking_thread_id AS thread_id FROM performance_schema.data_lock_waits
  UNION
  SELECT wanted.owner_thread_id, held.owner_thread_id
    FROM performance_schema.metadata_locks AS wanted JOIN performance_schema.metadata_locks AS held
      ON (held.object_type, held.object_schema, held.object_name)
     <=> (wanted.object_type, wanted.object_schema, wanted.object_name)
   WHERE wanted.lock_status = 'PENDING' AND held.lock_status = 'GRANTED'
     AND held.owner_thread_id <> wanted.owner_thread_id
  ) AS waits JOIN performance_schema.threads USING (thread_id) WHERE processlist_id IS NOT NULL
"""

_WAITS: Final = {
    "waiting for handler commit": "IO:commit",
    "waiting for table metadata lock": "Lock:metadata",
    "user lock": "Lock:user",
    "user sleep": "Timeout:sleep",
    "sending to client": "Client:write",
    "receiving from client": "Client:read",
}


class MysqlLoad:
    """Runs the queries of `LoadSource` on the instance's session."""

    def __init__(self, session: SqlSession) -> None:
        self._session = session

    async def active_sessions(self) -> list[ActiveSessions]:
        rows = await self._session.query(_ACTIVE)
        return [ActiveSessions(_wait_of(row), _statement_of(row), 1) for row in rows]

    async def client_sessions(self) -> list[ClientSession]:
        rows = await self._session.query(_SESSIONS)
        blockers: defaultdict[int, list[int]] = defaultdict(list)
        waiters = {row["thread_id"] for row in rows if row["is_active"] and _wait_of(row).startswith("Lock:")}
        for each in await self._session.query(_BLOCKERS) if waiters else ():
            if each["waiter"] in waiters:  # others have begun to wait since the first query
                blockers[each["waiter"]].append(each["blocker"])
        return [_session_of(row, blockers[row["thread_id"]]) for row in rows]


def _session_of(row: Row, blockers: list[int]) -> ClientSession:
    state = "active" if row["is_active"] else "idle in transaction" if row["in_transaction"] else "idle"
    return ClientSession(
        row["id"],
        row["user"],
        row["db"] or "",
        row["host"] or "",
        state,
        _wait_of(row) if row["is_active"] else "",
        row["seconds"] or 0,
        _statement_of(row),
        tuple(sorted(blockers)),
    )


def _statement_of(row: Row) -> str:
    """Decode the statement, which may contain binary values, or end within a character."""
    return bytes(row["statement"] or b"").decode(errors="replace")


def _wait_of(row: Row) -> str:
    state = (row["state"] or "").lower()
    if row["waits_for_row"]:
        return "Lock:row"
    if state in _WAITS or not state.startswith("waiting "):
        return _WAITS.get(state, CPU)
    subject = state.removeprefix("waiting ").removeprefix("for ")
    return f"Lock:{subject.removesuffix(' lock')}" if subject.endswith(" lock") else f"Wait:{subject}"
