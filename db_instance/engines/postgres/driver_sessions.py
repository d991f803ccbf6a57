"""Finds the sessions in which AWS's drivers look for the next writer, and waits until they have asked again.

The Python wrapper asks each instance ten times a second. If such a session ends, the wrapper never opens another one to
the same host. So a reader must tell it the news before it restarts as the writer. The functions raise psycopg.Error.
"""

from typing import Final

from db_instance.engines.postgres.monitor import Monitor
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
"""`asked_s`: since then every searcher has asked. It is null without searchers, and 0 while some session logs in.

Without autocommit, a searcher's last statement is a mere COMMIT. Then only its age tells it from most other sessions.
"""


async def has_searchers(monitor: Monitor) -> bool:
    """The monitor's session stays open, so it outlasts a server that refuses new ones."""
    return (await monitor.ask(_SEARCHERS)).asked_s is not None


async def until_all_have_asked(monitor: Monitor, clock: Clock) -> None:
    """Half a second, or longer if a searcher is slow. A session that is silent for a second is no searcher."""
    rounds, since_s = 0, (await monitor.ask(_SEARCHERS)).now_s
    while rounds < _ROUNDS:
        await clock.sleep(_ROUND_S)
        found = await monitor.ask(_SEARCHERS)
        if found.asked_s is None:
            return
        if found.asked_s > since_s:
            rounds, since_s = rounds + 1, found.now_s
