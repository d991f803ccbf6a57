"""Finds the cgroup of this process, and reads the limits on its memory and CPU (cgroup v1 and v2).

The limit of an ancestor also applies, such as that of a systemd slice or a Kubernetes pod.
"""

import math
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

OWN_PROCESS: Final = Path("/proc/self")


class CgroupPath(NamedTuple):
    """The directory of a process's cgroup in the hierarchy of one controller."""

    folder: Path
    mount_point: Path
    version: int


def find_cgroup(controller: str, proc: Path = OWN_PROCESS) -> CgroupPath | None:
    """Return the process's cgroup for a controller, or None if no mount exposes it. Raises OSError."""
    lines = (line.split(":", 2) for line in _lines(proc / "cgroup"))
    paths = {name: path for _, names, path in lines for name in names.split(",")}
    version, path = (1, Path(paths[controller])) if controller in paths else (2, Path(paths.get("", "")))
    for line in _lines(proc / "mountinfo"):
        root, point = map(_unescaped, line.split()[3:5])
        kind, *_, options = line.partition(" - ")[2].split()
        fits = kind == "cgroup2" if version == 2 else kind == "cgroup" and controller in options.split(",")
        if fits and path.is_relative_to(root) and ".." not in path.parts:
            return CgroupPath(point / path.relative_to(root), point, version)
    return None


def usable_bytes(proc: Path = OWN_PROCESS) -> int:
    """Return the machine's memory, or the lowest limit of the process's cgroups if that is less.

    SIXFOLD_MEMORY_BYTES is a further limit. It stands for a pod's request, which no cgroup shows.
    """
    sizes = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    if (requested := os.environ.get("SIXFOLD_MEMORY_BYTES", "")).isdecimal() and int(requested):
        sizes.append(int(requested))
    for folder in _with_ancestors("memory", proc):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            sizes += _numbers(folder / name)
        with suppress(OSError):  # in v1, this includes the ancestors that a container cannot see
            stat = (folder / "memory.stat").read_text()
            sizes += map(int, re.findall(r"^hierarchical_memory_limit (\d+)", stat, re.MULTILINE))
    return min(sizes)


def usable_cpus(proc: Path = OWN_PROCESS) -> int:
    """Return the number of CPUs in the process's affinity mask, capped by its lowest cgroup quota (rounded up)."""
    counts = [len(os.sched_getaffinity(0))]
    for folder in _with_ancestors("cpu", proc):
        files = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")
        match [number for name in files for number in _numbers(folder / name)]:
            case [quota_us, period_us]:
                counts.append(math.ceil(quota_us / period_us))
    return min(counts)


def _with_ancestors(controller: str, proc: Path) -> Iterator[Path]:
    with suppress(OSError):  # the kernel has no cgroups
        if found := find_cgroup(controller, proc):
            folders = (found.folder, *found.folder.parents)
            yield from (each for each in folders if each.is_relative_to(found.mount_point))


def _numbers(file: Path) -> list[int]:
    """Read the limits in a cgroup file, omitting "max" and -1 (no limit).
    A file of the other cgroup version yields none."""
    try:
        return [int(word) for word in file.read_text().split() if word.isdigit()]
    except OSError:
        return []


def _lines(file: Path) -> list[str]:
    return os.fsdecode(file.read_bytes()).splitlines()


def _unescaped(field: str) -> Path:
    """Decode a field of mountinfo, which escapes spaces and backslashes in octal."""
    return Path(re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field))
