"""Reads the sessions of a running PostgreSQL from pg_stat_activity, for the database load.

Names and statements are in the encoding of each session's own database, so they are fetched as bytes.
"""

from typing import Final

import psycopg

from cluster.load import CPU, SESSIONS_MAX, ClientSession
from db_instance.engines.engine import EngineError
from db_instance.engines.load_source import ActiveSessions
from db_instance.engines.postgres.monitoring.monitor import IS_LOAD, Monitor
from db_instance.engines.postgres.sessions import MAINTENANCE

_WAIT: Final = f"coalesce(wait_event_type || ':' || wait_event, '{CPU}')"

_MUST_LEAVE: Final = f"current_database() <> '{MAINTENANCE}' AS must_leave"
"""The monitor's regular query checks the locks on this database, which costs more than a whole sample."""

_ACTIVE: Final = f"""
SELECT array_agg(ARRAY[textsend(wait), textsend(query), textsend(sessions::text)]) AS found, {_MUST_LEAVE}
  FROM (SELECT {_WAIT} AS wait, query COLLATE "C" AS query, count(*) AS sessions FROM pg_stat_get_activity(NULL)
         WHERE state = 'active' AND {IS_LOAD} GROUP BY 1, 2) AS active
"""

_SESSIONS: Final = f"""
SELECT array_agg(session) AS found, {_MUST_LEAVE} FROM (
  SELECT ARRAY[textsend(pid::text), textsend(usename), textsend(datname),
               textsend(concat_ws(' ', host(client_addr), nullif(application_name, ''))), textsend(state),
               textsend(CASE state WHEN 'active' THEN {_WAIT} END),
               textsend(greatest(0, extract(epoch FROM now() - state_change))::text), textsend(query),
               textsend(CASE wait_event_type WHEN 'Lock' THEN array_to_string(pg_blocking_pids(pid), ' ') END)
         ] AS session
    FROM pg_stat_activity WHERE {IS_LOAD} AND state IS NOT NULL
   ORDER BY state = 'idle', state_change LIMIT {SESSIONS_MAX}) AS sessions
"""


class PostgresLoad:
    """Runs the queries of `LoadSource` on the monitor's session."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor

    async def active_sessions(self) -> list[ActiveSessions]:
        return [ActiveSessions(wait, text, int(count)) for wait, text, count in await self._rows(_ACTIVE)]

    async def client_sessions(self) -> list[ClientSession]:
        return [
            ClientSession(int(id), user, database, client, state, wait, float(seconds), text, _ids(blockers))
            for id, user, database, client, state, wait, seconds, text, blockers in await self._rows(
                _SESSIONS
            )
        ]

    async def _rows(self, query: str) -> list[list[str]]:
        try:
            found = (await self._monitor.query(query)).found or []
        except psycopg.Error as error:
            raise EngineError(str(error)) from error
        self._monitor.load_queries += 1
        return [[(value or b"").decode(errors="replace") for value in row] for row in found]


def _ids(text: str) -> tuple[int, ...]:
    return tuple(sorted({int(each) for each in text.split()}))
