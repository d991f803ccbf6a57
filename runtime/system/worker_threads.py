"""Threads for CPU-bound calls that release the GIL, and wait for neither a disk nor a peer."""

from collections.abc import Callable
from functools import cache
from typing import Final, Protocol, TypeVar

from runtime.files.disk_threads import DiskThreads
from runtime.system.cgroups import usable_cpus

T = TypeVar("T")

_THREADS_MAX: Final = 4
"""A large commit gives the workers less than three times the event loop's work, so more threads would be idle."""


class Workers(Protocol):
    """Runs calls outside the event loop. They finish in any order, which the simulation chooses."""

    async def run(self, call: Callable[[], T]) -> T:
        """Return the call's result, or raise its error."""


class WorkerThreads(DiskThreads):
    """The real `Workers`. If no thread can take a call, the event loop makes it."""

    name = "worker"

    def submit(self, call: Callable[[], object]) -> None:
        try:
            super().submit(call)
        except OSError:
            call()


@cache
def worker_threads() -> Workers | None:
    """Return the workers of this process, or None if it has only one CPU."""
    cpus = usable_cpus()
    return WorkerThreads(min(cpus, _THREADS_MAX)) if cpus > 1 else None
