"""Names a process so that any other can tell whether it has exited, if both see the same process table."""

import os
from functools import cache
from pathlib import Path
from typing import Final

_START_FIELD: Final = 19


def boot_id() -> str:
    """Name this run of this machine's kernel. Raises OSError."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


@cache
def _process_table() -> str:
    """Name this boot, this pid namespace and this user, because /proc may hide other users' processes."""
    if os.readlink("/proc/self") != str(os.getpid()):
        raise OSError("/proc belongs to another pid namespace")
    return f"{boot_id()}/{os.stat('/proc/self/ns/pid').st_ino}/{os.geteuid()}"


def _identity(pid: int) -> str:
    fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].decode().split()
    return "" if fields[0] in "ZX" else f"{_process_table()} {pid} {fields[_START_FIELD]}"


def identity_of(pid: int) -> str:
    """Return a name that no other process has had; empty if it has exited, or /proc does not tell."""
    try:
        return _identity(pid)
    except OSError:
        return ""


def pid_of(identity: str) -> int:
    return int(identity.split()[1])


def is_alive(identity: str) -> bool | None:
    """Return None if that is unknown here, as for a process of another machine."""
    try:
        if not identity.startswith(f"{_process_table()} "):
            return None
        try:
            return _identity(pid_of(identity)) == identity
        except (FileNotFoundError, ProcessLookupError):
            return False
    except (OSError, ValueError, IndexError):
        return None
