"""Distinguishes Sixfold's processes from those of other programs."""

import os
from itertools import dropwhile
from pathlib import Path
from typing import Final

_PACKAGES: Final = frozenset(
    (
        "sixfold",
        "container",
        "launcher",
        "control_plane",
        "storage_node",
        "endpoints",
        "api",
        "db_instance",
        "operations",
    )
)
"""What Sixfold runs with `python -m`. In a wheel, all of them are below `sixfold`."""
_GENERATIONS_MAX: Final = 16


def is_ours(pid: str) -> bool:
    """Return True if this process or an ancestor runs Sixfold with our Python; False also if /proc does not show that."""
    for _ in range(_GENERATIONS_MAX):
        process = Path("/proc", pid)
        try:
            words = os.fsdecode((process / "cmdline").read_bytes()).split("\0")
            if names_sixfold(words[1:]) and _runs_our_python(process):
                return True
            pid = (process / "stat").read_bytes().rpartition(b")")[2].split()[1].decode()
        except (OSError, IndexError):
            break
    return False


def _runs_our_python(process: Path) -> bool:
    try:
        return (process / "exe").readlink() == Path("/proc/self/exe").readlink()
    except PermissionError:
        # Without root, an instance has its own user namespace, from which other processes' `exe` is unreadable.
        return process.stat().st_uid == os.getuid()


def names_sixfold(arguments: list[str]) -> bool:
    """Return True if these arguments of the Python interpreter run Sixfold."""
    match list(dropwhile(lambda word: word.startswith("-") and word not in ("-m", "-c"), arguments)):
        case ["-m", module, *_]:
            return module.partition(".")[0] in _PACKAGES
        case [script, *_]:
            return Path(script).name == "sixfold"
    return False


def name_of(pid: str) -> str:
    """Describe a process for messages, without its command line, which might contain a secret."""
    try:
        return f"{Path('/proc', pid, 'comm').read_text(errors='replace').strip()} (pid {pid})"
    except OSError:
        return "another process"
