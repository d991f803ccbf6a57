"""Measures how much CPU time is left over for background work."""

import os
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final

_IDLE: Final = 4
"""The next field, iowait, does not count: background work would compete with the I/O for which a client waits."""


def idle_cpu_s(statistics: Path = Path("/proc/stat")) -> float:
    """Return the total idle time of the cores on which this process may run; 0 if the kernel does not tell it."""
    ours = {b"cpu%d" % core for core in os.sched_getaffinity(0)}
    with suppress(OSError, ValueError, IndexError), statistics.open("rb") as lines:
        cores = map(bytes.split, takewhile(lambda line: line.startswith(b"cpu"), lines))
        ticks = sum(int(fields[_IDLE]) for fields in cores if fields[0] in ours)
        return ticks / os.sysconf("SC_CLK_TCK")
    return 0.0
