"""Measures how much CPU time is left over for background work."""

import os
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Final

_IDLE_AND_IOWAIT: Final = slice(4, 6)


def idle_cpu_s(statistics: Path = Path("/proc/stat")) -> float:
    """Return the total idle time of the cores on which this process may run; 0 if the kernel does not tell it."""
    ours = {b"cpu%d" % core for core in os.sched_getaffinity(0)}
    with suppress(OSError, ValueError), statistics.open("rb") as lines:
        cores = map(bytes.split, takewhile(lambda line: line.startswith(b"cpu"), lines))
        ticks = sum(int(each) for fields in cores if fields[0] in ours for each in fields[_IDLE_AND_IOWAIT])
        return ticks / os.sysconf("SC_CLK_TCK")
    return 0.0
