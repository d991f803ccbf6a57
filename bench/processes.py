"""CPU time and memory of whole trees of processes, from /proc.

PostgreSQL's backends end with their clients. Their time is not lost: the kernel adds it to their parent's account of
ended children, which counts here.
"""

import os
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

PROC: Final = Path("/proc")
TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")

SETTLE_S_MAX: Final = 20.0
SETTLE_LOOK_S: Final = 2.0
BUSY_CORES: Final = 0.3
"""Databases that use less have put away what a load brought."""

# Fields of /proc/PID/stat, counted from the state that follows the program's name.
_PARENT: Final = 1
_TIMES: Final = slice(11, 15)
"""utime, stime, cutime, cstime: the process's own, and that of its ended children."""


def cpu_seconds(roots: Iterable[int]) -> float:
    """CPU time that these processes and their descendants, also ended ones, have used so far."""
    return sum(int(ticks) for fields in _trees(roots).values() for ticks in fields[_TIMES]) / TICKS_PER_S


def exact_cpu_seconds(roots: Iterable[int]) -> float:
    """Like `cpu_seconds`, but in nanoseconds instead of ticks, and only of threads that still live."""
    files = (file for pid in _trees(roots) for file in (PROC / str(pid) / "task").glob("*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def memory_bytes(roots: Iterable[int]) -> int:
    """The proportional set size (PSS) of these processes and their descendants: shared memory counts once."""
    kib = 0
    for pid in _trees(roots):
        try:
            lines = (PROC / str(pid) / "smaps_rollup").read_text().splitlines()
        except (FileNotFoundError, ProcessLookupError):
            continue  # the process has ended
        kib += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return kib * 1024


def _trees(roots: Iterable[int]) -> dict[int, list[str]]:
    """The fields of these processes and their descendants, by pid."""
    stats = {int(entry.name): _stat(entry) for entry in PROC.iterdir() if entry.name.isdigit()}
    children: dict[int, list[int]] = {}
    for pid, fields in stats.items():
        if fields:
            children.setdefault(int(fields[_PARENT]), []).append(pid)
    found, waiting = set[int](), set(roots)
    while waiting:  # a root may descend from another one
        found |= waiting
        waiting = {child for pid in waiting for child in children.get(pid, [])} - found
    return {pid: stats.get(pid, []) for pid in found}


def until_idle(roots: Sequence[int], longest_s: float = SETTLE_S_MAX, look_s: float = SETTLE_LOOK_S) -> None:
    """Wait for the end of what earlier work has left to do in the background, but not for ever."""
    deadline, cores = time.monotonic() + longest_s, 1.0
    while cores > BUSY_CORES and time.monotonic() < deadline:
        before = cpu_seconds(roots)
        time.sleep(look_s)
        cores = (cpu_seconds(roots) - before) / look_s


def _stat(process: Path) -> list[str]:
    """The fields from the state on; none if the process is gone."""
    try:
        # The program's name is in parentheses and may hold anything.
        return (process / "stat").read_text().rpartition(")")[2].split()
    except OSError:
        return []
