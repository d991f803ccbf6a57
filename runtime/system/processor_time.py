"""Measures the CPU time of this process and its descendants."""

import os
import time
from collections.abc import Iterator
from typing import Final

_GENERATIONS: Final = 4
"""The depth of an instance's process tree: watchdog, init, engine and backends.
A backend's children count once they exit."""

_CPUCLOCK_SCHED: Final = 2


def process_tree_cpu_s() -> float:
    return _ticks(str(os.getpid()), _GENERATIONS) / os.sysconf("SC_CLK_TCK")


def process_cpu_ns(pid: int) -> int | None:
    """Return the exact CPU time of one process, from clock_getcpuclockid(3), or None if it has exited."""
    try:
        return time.clock_gettime_ns(~pid << 3 | _CPUCLOCK_SCHED)
    except OSError:
        return None


def engine_cpu_s() -> float:
    """Return the CPU time of an instance's engine alone."""
    return sum(_ticks(pid, 1) for pid in _engines()) / os.sysconf("SC_CLK_TCK")


def engine_processes() -> Iterator[int]:
    """Yield all processes of an instance's engine. A process's children are listed after the caller has handled it."""
    waiting = _engines()
    while waiting:
        pid = waiting.pop()
        yield int(pid)
        waiting += children_of(pid)


def _engines() -> list[str]:
    inits = [init for watchdog in children_of(str(os.getpid())) for init in children_of(watchdog)]
    return [engine for init in inits for engine in children_of(init)]


def children_of(pid: str) -> list[str]:
    return _read(f"/proc/{pid}/task/{pid}/children").decode().split()


def _ticks(pid: str, generations: int) -> int:
    """Sum the CPU ticks of a process tree. Children are listed last, so one that exits meanwhile is
    missed once, but never counted twice."""
    own = sum(map(int, _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()[11:15]))
    children = children_of(pid) if generations else []
    return own + sum(_ticks(child, generations - 1) for child in children)


def _read(path: str) -> bytes:
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""  # the process has exited
