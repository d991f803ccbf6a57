"""Starts a suite's deployment and prepares it, or takes the prepared data directory from a cache."""

import fcntl
import hashlib
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from cluster.versions import VERSION
from operations.errors import CommandFailed
from sixfold.testing.cluster import Cluster
from sixfold.testing.commands import Commands
from sixfold.testing.temporary import start

CACHED_MAX: Final = 4
"""One for each version of PostgreSQL."""


class Preparation(NamedTuple):
    """All that determines a deployment's state before the first test."""

    options: tuple[str, ...]
    prepare: Callable[[Cluster], object] | None = None
    key: str | bytes | None = None
    cache: Path | None = None

    @property
    def digest(self) -> str:
        return hashlib.sha256(repr((VERSION, self.options, self.key)).encode()).hexdigest()[:16]

    def start(self, commands: Commands, port: int) -> Cluster:
        """Start a prepared deployment in an empty directory."""
        if self.cache is None:
            return self._create(commands, port)
        entry = self.cache / self.digest
        with locked(self.cache / "lock"):  # other workers wait, and then find the entry
            if entry.exists():
                entry.touch()
                _copy(entry, commands.folder)
            else:
                self._create(commands, port)
                commands.run("down")
                _store(commands.folder, entry)
        try:
            return start(commands, port, self.options)
        except CommandFailed as error:
            raise CommandFailed(
                f"{error}\nThe data came from {entry}, which `pytest --cache-clear` deletes."
            ) from None

    def run(self, cluster: Cluster) -> None:
        if self.prepare is not None:
            self.prepare(cluster)

    def _create(self, commands: Commands, port: int) -> Cluster:
        cluster = start(commands, port, self.options)
        self.run(cluster)
        return cluster


def _store(folder: Path, entry: Path) -> None:
    """Add an entry atomically, after deleting the least recently used ones."""
    partial = entry.with_name("partial")
    shutil.rmtree(partial, ignore_errors=True)
    entries = sorted(filter(Path.is_dir, entry.parent.iterdir()), key=lambda each: -each.stat().st_mtime_ns)
    for each in entries[CACHED_MAX - 1 :]:
        shutil.rmtree(each.rename(partial))
    _copy(folder, partial)
    partial.rename(entry).touch()


def _copy(source: Path, target: Path) -> None:
    """`cp -a` keeps owners, hard links and holes."""
    done = subprocess.run(["cp", "-a", f"{source}/.", target], capture_output=True, text=True)
    if done.returncode != 0:
        raise CommandFailed(f"cannot copy {source} to {target}: {done.stderr.strip()}")


@contextmanager
def locked(file: Path) -> Iterator[None]:
    with file.open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # closing is not enough: a fork may hold the file
