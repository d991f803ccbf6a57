"""The test API of a running cluster or clone: connect, clone, crash and backtrack."""

import ctypes
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import UTC, datetime
from typing import Any, Final

from cluster.errors import CommandFailed
from cluster.instance_state import InstanceState
from runtime.loops import poll_until_blocking
from sixfold.temporary.cluster import RunningCluster, temporary_clone
from sixfold.temporary.folders import reserved_ports, temporary_folder
from sixfold.temporary.prepared import start
from sixfold.testing.drivers import DRIVERS, Driver, rows

_WAIT_S_MAX: Final = 120.0
_LOOK_EVERY_S: Final = 0.05


def _real_time_s() -> float:
    """Ask the C library, because freezegun and time-machine replace Python's clocks."""
    timespec = (ctypes.c_long * 2)()
    ctypes.CDLL(None).clock_gettime(time.CLOCK_REALTIME, timespec)
    return float(timespec[0] + timespec[1] / 1e9)


class Cluster(RunningCluster):
    """A running cluster or clone, with connections and drills."""

    @property
    def _driver(self) -> Driver:
        return DRIVERS[self.engine]

    def connect(self) -> Any:
        """Return a new psycopg or PyMySQL connection to the writer, in autocommit mode."""
        return self._driver.connect(self.url)

    @contextmanager
    def clone(self) -> Iterator["Cluster"]:
        """Yield a running clone with all committed data, and delete it at the end of the block."""
        with temporary_clone(self.commands, self.name) as clone:
            yield self.of(clone)

    def now(self) -> datetime:
        """Return a point in time for `backtrack`. It includes every commit that has returned."""
        return datetime.fromtimestamp(_real_time_s(), UTC)

    def backtrack(self, to: datetime | str) -> None:
        """Backtrack to a point in time, or forward again, and wait for the writer. Open connections are
        closed.
        """
        self.run("backtrack", to if isinstance(to, str) else to.astimezone(UTC).isoformat())
        # A backtrack takes effect at the next full second. Until then, `now` would refer to the state before
        # it.
        time.sleep(-_real_time_s() % 1)

    def writer(self) -> dict[str, Any]:
        """The writer's entry among the processes of `status`: its `id`, `az` and `pid`."""
        status = self.status()
        for process in status["processes"]:
            if process["id"] == status["writer"] and process["pid"]:
                return dict(process)
        raise CommandFailed(f"{self.name} has no writer now")

    def kill_writer(self, *, wait: bool = True) -> None:
        """Crash the writer with SIGKILL. A reader is promoted; without a reader, the writer restarts.

        Returns when the next writer responds, or with `wait=False` as soon as the old one has stopped
        responding.
        """
        self.wait_for_writer()
        with self.connect() as session:
            self._kill(self.writer()["pid"])
            wait_until(lambda: not self._is_writer(session), "the old writer to exit")
        if wait:
            self.wait_for_writer()

    def wait_for_writer(self) -> None:
        """Wait until a writer responds and `status` shows it."""

        def serves() -> bool:
            with suppress(*self._driver.no_writer), self.connect() as session:
                return self._is_writer(session) and any(
                    each["state"] == InstanceState.OK and each["role"] == "writer"
                    for each in self.status()["instances"]
                )
            return False

        wait_until(serves, f"a writer of {self.name}")

    def _kill(self, pid: int) -> None:
        os.kill(pid, signal.SIGKILL)

    def _is_writer(self, session: Any) -> bool:
        try:
            return not rows(session, self._driver.is_reader)[0][0]
        except self._driver.no_writer:
            return False

    def add_reader(self) -> None:
        """Add a reader, and wait until it serves. A clone starts without one."""
        self.run("instances", "add")

    def lagging_readers(
        self, seconds: float, *, require_effect: bool = False
    ) -> AbstractContextManager[None]:
        """Within this block, the readers replay each commit this much later, and stay in their endpoint."""
        return self._fault("lag", f"{seconds:f}s", require_effect=require_effect)

    def stopped_replay(self, *, require_effect: bool = False) -> AbstractContextManager[None]:
        """Within this block, the readers replay no commit, and stay in their endpoint."""
        return self._fault("stop-replay", require_effect=require_effect)

    def stale_endpoint(
        self, seconds: float = 3600, *, require_effect: bool = False
    ) -> AbstractContextManager[None]:
        """After a failover within this block, new connections to `url` reach a reader for this long, or until the
        block ends. They stay open. `kill_writer` waits for all of that, unless it gets `wait=False`.
        """
        return self._fault("stale-endpoint", f"{seconds:f}s", require_effect=require_effect)

    def slow_storage(self, seconds: float, *, require_effect: bool = False) -> AbstractContextManager[None]:
        """Within this block, each commit and each uncached read takes this much longer."""
        return self._fault("slow-storage", f"{seconds:f}s", require_effect=require_effect)

    @contextmanager
    def _fault(self, kind: str, *arguments: str, require_effect: bool) -> Iterator[None]:
        """With `require_effect`, a block that succeeds raises CommandFailed if the fault has affected nothing."""
        self.run("faults", kind, *arguments, "--for", "1h")
        check: list[str] = []
        try:
            yield
            check = ["--require-effect"] if require_effect else []
        finally:
            self.run("faults", "clear", kind, *check)


@contextmanager
def temporary_cluster(*options: str) -> Iterator[Cluster]:
    """A new, running cluster. `options` are those of `sixfold up`. Raises CommandFailed if it does not start."""
    with reserved_ports() as port, temporary_folder() as commands:
        yield Cluster.of(start(commands, port, options))


def wait_until(condition: Callable[[], bool], what: str) -> None:
    """Poll until the condition holds. Raises CommandFailed on timeout."""
    if not poll_until_blocking(condition, _LOOK_EVERY_S, _WAIT_S_MAX):
        raise CommandFailed(f"timed out waiting for {what} after {_WAIT_S_MAX:.0f} s")
