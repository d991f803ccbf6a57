"""Finds the sessions in which AWS's drivers search for the next writer ("searchers"), and waits until they have
polled again.

The Python wrapper polls each instance ten times a second. If such a session is closed, the wrapper never opens
another one to the same host. So a reader must announce its promotion before it restarts as the writer. The
functions raise psycopg.Error.

Two other kinds of session look like a searcher, and cause the same delay: one that is just logging in, and
one from the last minute that has just committed.
"""

from typing import Final

from db_instance.engines.postgres.monitoring.monitor import Monitor
from db_instance.engines.postgres.sessions import APPLICATION
from runtime.clock import Clock

SEARCH_S_MAX: Final = 2.0
"""The longest that searchers may delay a failover."""

_ROUND_S: Final = 0.12
_ROUNDS: Final = 4
"""The wrapper needs three queries to learn the topology. The fourth shows that it has their answers."""

_SEARCHERS: Final = f"""
SELECT CASE WHEN EXISTS (SELECT FROM pg_locks WHERE locktype = 'virtualxid'
                            AND pid NOT IN (SELECT pid FROM pg_stat_activity)) THEN 0
       ELSE (SELECT extract(epoch FROM min(coalesce(state_change, backend_start))) FROM pg_stat_activity
              WHERE backend_type = 'client backend' AND application_name <> '{APPLICATION}'
                AND coalesce(state_change, backend_start) > now() - interval '1 s'
                AND (query ~ '^$|aurora_replica_status|inet_server_addr'
                     OR query ~ '^(BEGIN|COMMIT)$|pg_is_in_recovery' AND backend_start > now() - interval '1 min'))
       END AS asked_s, extract(epoch FROM now()) AS now_s, false AS must_leave
"""
"""Every searcher has polled since `asked_s`. That column is null without searchers, and 0 while a session is
logging in.

Without autocommit, a searcher's last statement is just COMMIT. Then only its age distinguishes it from most other
sessions.
"""


async def has_searchers(monitor: Monitor) -> bool:
    """Return True if any searcher is connected. The monitor's session stays open, so it works while the server
    refuses new ones."""
    return (await monitor.query(_SEARCHERS)).asked_s is not None


async def until_all_have_asked(monitor: Monitor, clock: Clock) -> None:
    """Wait until all searchers have read the topology: half a second, or longer if one is slow.

    A session that is silent for a second is not a searcher.
    """
    rounds, since_s = 0, (await monitor.query(_SEARCHERS)).now_s
    while rounds < _ROUNDS:
        await clock.sleep(_ROUND_S)
        found = await monitor.query(_SEARCHERS)
        if found.asked_s is None:
            return
        if found.asked_s > since_s:
            rounds, since_s = rounds + 1, found.now_s
