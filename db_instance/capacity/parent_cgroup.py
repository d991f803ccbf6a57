"""Finds the cgroup that Sixfold was started in, and enables the controllers `cpu` and `memory` for its children.

In cgroup v2, only the root may enable `memory` for its children while it has processes itself. So Sixfold's
processes move into a leaf:

    parent cgroup            delegated to Sixfold; no processes
      ├─ sixfold-services    all of Sixfold but the engines that serve; no limits
      └─ sixfold-…           one for each engine (cgroup.py)

A process of another program is never moved. While the parent cgroup has one, nothing is changed.
"""

import fcntl
import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from db_instance.capacity.own_processes import is_ours, name_of
from runtime.system.cgroups import find_cgroup

SERVICES: Final = "sixfold-services"

_SERVICES_WEIGHT: Final = 1000
"""Ten times an engine's weight, so that busy engines do not starve storage nodes and lease renewals of CPU."""
_ROUNDS: Final = 5
"""A process may fork just before it is moved. The next round moves its child."""
_DELEGATION_MARKS: Final = {"trusted.delegate", "user.delegate"}
_ADVICE: Final = "start Sixfold in a systemd unit of its own with Delegate=yes"


class NoCgroup(Exception):
    """The engine cannot be limited. The message says why."""


class ParentCgroup(NamedTuple):
    """The cgroup below which the engines' cgroups are created."""

    folder: Path
    version: int
    has_memory: bool = False


def find_parent(proc: Path = Path("/proc/self")) -> ParentCgroup:
    """Find the parent cgroup without changing anything. Raises NoCgroup or OSError."""
    if (found := find_cgroup("cpu", proc)) is None:
        raise NoCgroup("no cgroup with the controller `cpu` is mounted")
    return ParentCgroup(found.folder.parent if found.folder.name == SERVICES else found.folder, found.version)


def prepare_parent(proc: Path = Path("/proc/self")) -> ParentCgroup:
    """Find the parent cgroup, and enable its controllers. Raises NoCgroup or OSError.

    This is idempotent, and several instances may call it at once.
    """
    folder, version, _ = find_parent(proc)
    if os.statvfs(folder).f_flag & os.ST_RDONLY:
        raise NoCgroup(f"{folder} is read-only; give the container writable cgroups")
    if not os.access(folder, os.W_OK):
        raise NoCgroup(f"this user may not change {folder}{f'; {_ADVICE}' if version == 2 else ''}")
    if version == 1:
        return ParentCgroup(folder, 1)
    # Without the lock, a slow instance could move another instance's engine out of its cgroup again.
    lock = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if "cpu" not in _words(folder / "cgroup.subtree_control"):
            _enable_controllers(folder)
    finally:
        os.close(lock)
    return ParentCgroup(folder, 2, "memory" in _words(folder / "cgroup.subtree_control"))


def _enable_controllers(folder: Path) -> None:
    if not (folder / "cgroup.type").exists():  # the machine's root is not ours to change
        raise NoCgroup(f"{folder}/cgroup.subtree_control lacks `cpu`")
    if not _is_delegated(folder):
        raise NoCgroup(f"systemd has not delegated {folder.name}; {_ADVICE}")
    if "cpu" not in (available := _words(folder / "cgroup.controllers")):
        raise NoCgroup(f"the controller `cpu` is not delegated to {folder}")
    _move_into_leaf(folder)
    wanted = " ".join(f"+{each}" for each in ("cpu", "memory") if each in available)
    (folder / "cgroup.subtree_control").write_text(wanted)
    (folder / SERVICES / "cpu.weight").write_text(str(_SERVICES_WEIGHT))


def _is_delegated(folder: Path) -> bool:
    """Check that systemd has delegated the cgroup.

    Root could write to any unit's cgroup, but systemd would undo that, and could start no more commands in the
    unit.
    """
    units = [each for each in (folder, *folder.parents) if each.suffix in (".service", ".scope")]
    return not units or any(it.stat().st_uid or _DELEGATION_MARKS & set(os.listxattr(it)) for it in units)


def _move_into_leaf(folder: Path) -> None:
    for _ in range(_ROUNDS):
        processes = _words(folder / "cgroup.procs")
        if foreign := next((each for each in processes if not is_ours(each)), None):
            raise NoCgroup(f"{name_of(foreign)} shares {folder}; Sixfold needs a cgroup of its own")
        (folder / SERVICES).mkdir(exist_ok=True)
        if not processes:
            return
        for each in processes:
            with suppress(ProcessLookupError):
                (folder / SERVICES / "cgroup.procs").write_text(each)


def _words(file: Path) -> list[str]:
    return file.read_text().split()
