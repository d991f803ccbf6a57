"""Keeps the tables on the instances' mounts out of the kernel's page cache, as if they were much larger than memory.

The eviction is a program of its own, because a frozen instance blocks whoever has one of its files open.
It needs root, because each instance has a private mount namespace.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import count, pairwise
from pathlib import Path
from typing import Final

from bench.harness.commands import END_S_MAX, start
from bench.harness.errors import BenchFailed
from bench.harness.processes import PROC
from runtime.installation import IMPORT_ROOT
from runtime.system import linux
from volume.limits import MIB

_EVICT_EVERY_S: Final = 1.0
_EVICTIONS_PER_LISTING: Final = 10
"""The instance answers each listing, which must not add much to its CPU time."""

_FIRST_DATABASE_OID: Final = 10_000
"""The first database is created in single-user mode, so its OID lies below those of users."""

_FIRST_USER_OID: Final = 16384
_RELATION: Final = re.compile(r"(\d+)(\.\d+)?")


def data_directories(folder: Path) -> list[Path]:
    """Return the engines' data directories of the instances that run below `folder`, as paths through /proc."""
    found, folder = [], folder.resolve()
    for process in PROC.glob("[0-9]*"):
        with suppress(OSError):  # the process has exited
            options = dict(pairwise(os.fsdecode((process / "cmdline").read_bytes()).split("\0")))
            if options.get("-m") == "db_instance" and Path(options.get("--dir", "")).is_relative_to(folder):
                found.append(Path(f"{process}/root{options['--dir']}/volume/data"))
    return found


def table_files(data: Path) -> list[Path]:
    """Return the files of the users' tables and indexes, for either engine; none while the volume is not mounted."""
    try:
        if not (data / "base").exists():
            return list(data.glob("*/*.ibd"))
        databases = _numbered_from(_FIRST_DATABASE_OID, data / "base")
        return [file for each in databases for file in _numbered_from(_FIRST_USER_OID, each)]
    except OSError:
        return []


def _numbered_from(oid: int, folder: Path) -> Iterator[Path]:
    for name in os.listdir(folder):
        if (found := _RELATION.fullmatch(name)) and int(found[1]) >= oid:
            yield folder / name


def evict(files: Iterable[Path]) -> int:
    """Drop the files from the page cache. Return how many of them still exist."""
    evicted = 0
    for path in files:
        with suppress(OSError), path.open("rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            evicted += 1
    return evicted


def read_tables(folder: Path) -> None:
    """Read all tables of the instances below `folder`. That warms the local caches and the storage nodes, and, unlike
    a query, prunes no page."""
    files, buffer = [file for data in data_directories(folder) for file in table_files(data)], bytearray(MIB)
    evict(files)
    for path in files:
        with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
            while file.readinto(buffer):
                pass


def check_may_evict() -> None:
    if os.geteuid() != 0:
        raise BenchFailed("only root can drop the instances' tables from the page cache")


@contextmanager
def evicting(folder: Path) -> Iterator[None]:
    """Evict the tables of all instances below `folder` once a second. Raises BenchFailed if it has found none."""
    check_may_evict()
    program, output = start([sys.executable, "-m", __name__, folder.resolve()], cwd=IMPORT_ROOT), ("", "")
    try:
        yield
    finally:
        program.kill()
        with suppress(subprocess.TimeoutExpired):  # it exits once a frozen instance has answered
            output = program.communicate(timeout=END_S_MAX)
    evicted, errors = output
    if errors or not evicted:
        raise BenchFailed(f"the tables below {folder} were not dropped from the page cache. {errors}")


def main(folder: Path) -> None:
    linux.exit_with_parent()
    tables, has_evicted = dict[Path, list[Path]](), False
    for number in count():
        known = tables if number % _EVICTIONS_PER_LISTING else {}
        tables = {data: known.get(data) or table_files(data) for data in data_directories(folder)}
        if sum(map(evict, tables.values())) and not has_evicted:
            print("evicted", flush=True)
            has_evicted = True
        time.sleep(_EVICT_EVERY_S)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
