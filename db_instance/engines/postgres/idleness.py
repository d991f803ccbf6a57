"""Tells without a query that no client has come to a PostgreSQL that had none.

The postmaster starts a process for every client and every worker, and waits for its exit. So while the postmaster's CPU
time stays the same, no process has started or exited.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from db_instance.engines.engine import Activity
from runtime.processor_time import process_cpu_ns

_QUERIES_MIN: Final = 2
"""A client that is still logging in has a process, but no row in pg_stat_activity. So one query is not enough."""


class Idleness:
    """Counts the queries that have found a server idle since its postmaster last ran. `postmaster`: its process id."""

    def __init__(self, postmaster: int) -> None:
        self._postmaster = postmaster
        self._cpu_ns: int | None = None
        self._idle_queries = 0

    def lasts(self) -> bool:
        """Is the server still idle, as the last queries have found it?"""
        return self._idle_queries >= _QUERIES_MIN and process_cpu_ns(self._postmaster) == self._cpu_ns

    async def observe(self, query: Callable[[], Awaitable[Activity]]) -> Activity:
        """Run the query, and note its result. A query that fails does not count as idle."""
        cpu_ns = process_cpu_ns(self._postmaster)
        before = self._idle_queries if cpu_ns is not None and cpu_ns == self._cpu_ns else 0
        self._cpu_ns, self._idle_queries = cpu_ns, 0
        activity = await query()
        if not activity.connections and not activity.busy_with:
            self._idle_queries = before + 1
        return activity
