"""Starts a temporary deployment and prepares it, or takes the prepared data directory from a cache."""

import fcntl
import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from cluster.errors import CommandFailed
from cluster.versions import VERSION
from runtime.aws.signature import AccessKey
from sixfold.temporary.aws_settings import accept_key, forget_key
from sixfold.temporary.cluster import RunningCluster
from sixfold.temporary.commands import Commands
from sixfold.temporary.folders import reserved_ports, temporary_folder
from volume.limits import GIB

_MEMORY: Final = "SIXFOLD_MEMORY_BYTES"

CACHED_MAX: Final = 4
"""One for each version of PostgreSQL."""


class Preparation(NamedTuple):
    """All that determines a deployment's state before the first test."""

    options: tuple[str, ...]
    prepare: Callable[[RunningCluster], object] | None = None
    key: str | None = None
    cache: Path | None = None
    renews: bool = False
    """Whether to prepare again, and to replace the cache's entry."""
    report: Callable[[bool], object] = lambda is_reused: None
    """With a cache, this is told whether the state comes from an earlier run."""
    access_key: AccessKey | None = None
    """The suite's own, which the deployment's AWS APIs then accept. It is not cached."""

    @property
    def digest(self) -> str:
        return hashlib.sha256(repr((VERSION, self.options, self.key)).encode()).hexdigest()[:16]

    @contextmanager
    def deployment(self) -> Iterator[RunningCluster]:
        """Yield the first cluster of a new, prepared deployment."""
        with reserved_ports() as port, temporary_folder() as commands:
            yield self.start(commands, port)

    def start(self, commands: Commands, port: int) -> RunningCluster:
        """Start a prepared deployment in an empty directory."""
        commands = self.sized(commands)
        if self.cache is None:
            return self._create(commands, port)
        entry, lock = self.cache / self.digest, self.cache / "lock"
        with (self.cache / "preparing").open("a") as preparing:
            # Each entry has its own byte. Other runs with this key wait here, and then find the entry.
            fcntl.lockf(preparing, fcntl.LOCK_EX, 1, int(self.digest[:15], 16))
            with locked(lock):
                if is_cached := entry.exists() and not self.renews:
                    entry.touch()
                    _copy(entry, commands.folder)
            if not is_cached:
                self._create(commands, port)
                commands.run("down")
                forget_key(commands.folder)
                with locked(lock):
                    _store(commands.folder, entry)
        self.report(is_cached)
        try:
            return self._up(commands, port)
        except CommandFailed as error:
            raise CommandFailed(
                f"{error}\nThe data came from {entry}: delete that to prepare it again."
            ) from None

    def sized(self, commands: Commands) -> Commands:
        """Size buffers and caches as on the smallest machine. A capacity, the variable and `--set` override that."""
        if os.environ.get(_MEMORY) or any(
            each.startswith(("--min-acu", "--max-acu")) for each in self.options
        ):
            return commands
        return replace(commands, variables={_MEMORY: str(GIB)})

    def run(self, cluster: RunningCluster) -> None:
        if self.prepare is not None:
            self.prepare(cluster)

    def _create(self, commands: Commands, port: int) -> RunningCluster:
        cluster = self._up(commands, port)
        self.run(cluster)
        return cluster

    def _up(self, commands: Commands, port: int) -> RunningCluster:
        if self.access_key:
            accept_key(commands.folder, self.access_key)
        return start(commands, port, self.options)


def start(commands: Commands, port: int, options: Sequence[str]) -> RunningCluster:
    """Start the deployment of a temporary data directory, and return its first cluster."""
    if any(option.partition("=")[0] == "--dir" for option in options):
        raise ValueError("a temporary cluster creates its own data directory: set TMPDIR instead of --dir")
    commands = replace(commands, database=option_value(options, "--database"))
    output = commands.run("up", "--detach", "--json", "--base-port", str(port), *options)
    return RunningCluster.from_json(commands, output)


def option_value(options: Sequence[str], name: str) -> str | None:
    """Return the last value that these words give an option of `up`."""
    words = [part for word in options for part in (word.split("=", 1) if word.startswith("--") else [word])]
    return dict(pairwise(words)).get(name)


def _store(folder: Path, entry: Path) -> None:
    """Add or replace an entry atomically, after deleting the least recently used ones."""
    partial = entry.with_name("partial")
    shutil.rmtree(partial, ignore_errors=True)
    entries = sorted(filter(Path.is_dir, entry.parent.iterdir()), key=lambda each: -each.stat().st_mtime_ns)
    kept = [each for each in entries if each != entry][: CACHED_MAX - 1]
    for each in set(entries) - set(kept):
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
