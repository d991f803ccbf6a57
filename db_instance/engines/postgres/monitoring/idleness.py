"""Detects without a query that an idle PostgreSQL is still idle.

The postmaster starts a process for every client and every worker, and waits for its exit. So while the postmaster's
CPU time stays the same, no process has started or exited.
"""

from collections.abc import Awaitable, Callable

from db_instance.engines.engine import Activity
from runtime.system.processor_time import children_of, process_cpu_ns


class Idleness:
    """Remembers whether the last query has found a server idle. `postmaster` is its process id."""

    def __init__(self, postmaster: int) -> None:
        self._postmaster = postmaster
        self._idle_at_ns: int | None = None
        """The postmaster's CPU time before the last query, if that query has proved the server idle."""
        self._idle_children: list[str] = []
        """The postmaster's children before the last query that has found no client."""

    def lasts(self) -> bool:
        """Return True if the last query has found the server idle, and it still is."""
        return self._idle_at_ns is not None and process_cpu_ns(self._postmaster) == self._idle_at_ns

    async def observe(self, query: Callable[[], Awaitable[Activity]]) -> Activity:
        """Run the query, and record its result.

        A client that is logging in has a process, but no row in pg_stat_activity. So the server counts as idle only
        if an earlier query has found no client among the same processes.
        """
        cpu_ns, self._idle_at_ns = process_cpu_ns(self._postmaster), None
        children = children_of(str(self._postmaster))
        activity = await query()
        if not activity.connections and not activity.busy_with:
            if children and children == self._idle_children:
                self._idle_at_ns = cpu_ns
            self._idle_children = children
        return activity
