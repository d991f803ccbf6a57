"""The processor time of this process and its descendants."""

import os
from typing import Final

_GENERATIONS: Final = 4
"""Below an instance: the watchdog, init, the engine and its backends. A backend's children count once they have ended."""


def family_cpu_s() -> float:
    return _ticks(str(os.getpid()), _GENERATIONS) / os.sysconf("SC_CLK_TCK")


def _ticks(pid: str, generations: int) -> int:
    """The list of children is read last. So a child that ends meanwhile is missed once, and never counted twice."""
    own = sum(map(int, _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()[11:15]))
    children = _read(f"/proc/{pid}/task/{pid}/children").decode().split() if generations else []
    return own + sum(_ticks(child, generations - 1) for child in children)


def _read(path: str) -> bytes:
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read()
    except OSError:
        return b""  # the process has ended
