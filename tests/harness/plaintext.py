"""Searches the files of a deployment for a marker that must only be stored encrypted."""

import errno
import os
import secrets
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from tests.harness.real_cluster import Cluster

MARK = secrets.token_hex(10)
"""Random, so that compression keeps its first occurrence in each page."""


def _place(path: Path) -> str:
    named = {"hot": "storage", "segments": "storage", "cache": "cache", "tmp": "tmp", "backup": "backup"}
    return next((named[part] for part in path.parts if part in named), str(path))


def _has_mark(path: Path) -> bool:
    """Holes are left out: the cache has gigabytes of them."""
    with suppress(FileNotFoundError):
        if path.is_file():
            with path.open("rb") as file:
                return any(MARK.encode() in part for part in _data_of(file.fileno()))
    return False


def _data_of(file: int) -> Iterator[bytes]:
    end = 0
    while True:
        try:
            start = os.lseek(file, end, os.SEEK_DATA)
            end = os.lseek(file, start, os.SEEK_HOLE)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        yield os.pread(file, end - start, start)


def places_with_mark(root: Path, cluster: Cluster | None = None) -> set[str]:
    """Every file below the root, server logs included, and the files without a name that the cluster's processes hold."""
    files = (Path(folder, name) for folder, _, names in os.walk(root) for name in names)
    found = {_place(path.relative_to(root)) for path in files if _has_mark(path)}
    for pid in cluster.pids().values() if cluster else ():
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):
                target = os.readlink(link)
                if target.startswith(str(root)) and target.endswith("(deleted)") and _has_mark(link):
                    found.add("unnamed")
    return found
