"""A cgroup for one instance's engine, below the cgroup that Sixfold was started in (parent_cgroup.py).

Call all methods in a thread: they may block in the kernel, and the kernel may wait for the instance's mount.
"""

import errno
import os
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from cluster.capacity import BYTES_PER_ACU, CORES_PER_ACU
from db_instance.capacity.parent_cgroup import ParentCgroup

PERIOD_US: Final = 100_000
_NEARLY_FULL: Final = 0.95

_CLEANER: Final = """trap "" HUP INT TERM; read -r line; group=$1; shift
while [ $# -gt 0 ]; do echo "$2" > "$group/$1"; shift 2; done
tries=0; until rmdir "$group" || [ ! -d "$group" ] || [ $((tries += 1)) -gt 600 ]; do sleep 0.1; done"""
"""A script that waits for EOF on its input, which means that the instance has exited. It then lifts the limits, so
that the engine exits quickly, and removes the cgroup."""


class Pressure(NamedTuple):
    """A cgroup's counters of CPU throttling and memory pressure."""

    throttled_periods: int = 0
    refaults: int = 0
    """Pages that were evicted and read again. This count and the one above only increase."""
    fixed_bytes: int = 0
    is_full: bool = False


class Cgroup:
    """The cgroup of one engine, with a process that cleans it up after the instance has exited."""

    def __init__(self, parent: ParentCgroup, name: str) -> None:
        """Create the cgroup, without limits. `name` is the same for each process of one instance. Raises OSError."""
        self.parent: Final = parent
        self.folder: Final = parent.folder / f"{name}-{os.getpid()}"
        for left in parent.folder.glob(f"{name}-*"):  # their cleaners were killed, too
            with suppress(OSError):
                left.rmdir()
        lifted = [word for pair in self._limits(None).items() for word in pair]
        self._cleaner = subprocess.Popen(
            ["/bin/sh", "-c", _CLEANER, "sixfold-cgroup", self.folder, *lifted],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,
        )
        try:
            self.folder.mkdir(exist_ok=True)
        except OSError:
            self._cleaner.communicate()
            raise

    def admit(self, processes: Iterable[int]) -> None:
        """Move processes into the cgroup. Their later children inherit it."""
        kind = self.folder / "cgroup.type"
        if self.parent.version == 2 and kind.read_text().strip() == "domain invalid":
            self._write(kind.name, "threaded")  # the only type allowed below a cgroup with processes
        for process in processes:
            with suppress(ProcessLookupError):
                self._write("cgroup.procs", str(process))

    def limit(self, acus: float | None) -> None:
        """Set the limits for this capacity. None lifts them."""
        for name, value in self._limits(acus).items():
            self._write(name, value)

    def _limits(self, acus: float | None) -> dict[str, str]:
        quota_us = round(acus * CORES_PER_ACU * PERIOD_US) if acus else None
        if self.parent.version == 1:  # its memory limit would kill the engine instead of slowing it down
            return {"cpu.cfs_quota_us": str(quota_us or -1)}
        memory = {"memory.high": str(round(acus * BYTES_PER_ACU)) if acus else "max"}
        return {
            "cpu.max": f"{quota_us or 'max'} {PERIOD_US}",
            **(memory if self.parent.has_memory else {}),
        }

    def pressure(self, acus: float) -> Pressure:
        throttled = self._counts("cpu.stat").get("nr_throttled", 0)
        if not self.parent.has_memory:
            return Pressure(throttled)
        memory = self._counts("memory.stat")
        return Pressure(
            throttled,
            memory.get("workingset_refault_file", 0),
            memory.get("anon", 0) + memory.get("shmem", 0),
            int((self.folder / "memory.current").read_text()) >= _NEARLY_FULL * acus * BYTES_PER_ACU,
        )

    def close(self) -> None:
        """Let the cleaner remove the cgroup as soon as the engine has exited."""
        assert self._cleaner.stdin is not None
        self._cleaner.stdin.close()
        with suppress(subprocess.TimeoutExpired):
            self._cleaner.wait(1.0)

    def _counts(self, name: str) -> dict[str, int]:
        lines = (self.folder / name).read_text().splitlines()
        return {key: int(value) for key, value in map(str.split, lines)}

    def _write(self, name: str, value: str) -> None:
        # With O_NONBLOCK, newer kernels leave it to the engine to reclaim the memory above a lowered limit.
        file = os.open(self.folder / name, os.O_WRONLY | os.O_TRUNC | os.O_NONBLOCK)
        try:
            os.write(file, value.encode())
        except OSError as error:
            # cgroup v1 refuses a quota above that of an ancestor, whose quota is then the limit.
            if name != "cpu.cfs_quota_us" or error.errno != errno.EINVAL:
                raise
            os.write(file, b"-1")
        finally:
            os.close(file)
