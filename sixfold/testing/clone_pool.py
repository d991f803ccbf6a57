"""Creates the next tests' clones, and deletes the previous ones, while a test runs.

The work is done by `sixfold` commands that start between tests. A thread would see the test's mocks.

Invariant: a test gets a spare clone only if the source has not changed since before that clone was started.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

from cluster.errors import CommandFailed
from sixfold.temporary.cluster import new_clone_name
from sixfold.temporary.commands import output_of
from sixfold.testing.cluster import Cluster
from sixfold.testing.command_server import CommandServer, RunningCommand
from sixfold.testing.drivers import DRIVERS
from sixfold.testing.source_state import SourceState, present_state

SPARES_MAX: Final = 2
"""A clone needs more than a second to start, so one spare is not enough for short tests."""

_DELETIONS_MAX: Final = 2

_UNAFFECTED: Final = frozenset({"status", "sql", "backtrack"})
"""These commands concern one cluster, and `present_state` sees what they change."""


class _Creation(NamedTuple):
    """A command that creates the named clone."""

    name: str
    command: RunningCommand


class ClonePool:
    """Spare clones of one cluster. Use it as a context manager, which deletes them."""

    def __init__(self, source: Cluster, spares_max: int = SPARES_MAX) -> None:
        self._source = source
        self._commands = source.commands
        self._server: CommandServer | None = None
        self._spares_max = spares_max
        self._state: SourceState | None = None
        self._spares: deque[_Creation] = deque()
        self._deletions: deque[RunningCommand] = deque()
        self._changes = 0
        """How many tests in a row have found the source changed."""

    def __enter__(self) -> Self:
        self._commands.observers.append(self._before_command)
        return self

    def __exit__(self, *_: object) -> None:
        self._commands.observers.remove(self._before_command)
        if self._server is not None:
            with closing(self._server):
                self._empty()

    def disable(self) -> None:
        """Delete the spare clones, and do nothing in the background from now on."""
        self._spares_max = 0
        self._empty()

    @contextmanager
    def clone(self, following: int = SPARES_MAX) -> Iterator[Cluster]:
        """Yield a clone with the source's present state. At most `following` more will be needed."""
        known, self._state = self._state, present_state(self._source, self._state)
        is_unchanged = known is not None and self._state is known
        self._changes = 0 if is_unchanged else self._changes + 1
        if not is_unchanged:
            self._discard_spares()
        clone = self._take_spare() or self._finish(self._start_clone())
        try:
            # If each test changes the source, spare clones would only take CPU time.
            while self._changes < 2 and len(self._spares) < min(following, self._spares_max):
                self._spares.append(self._start_clone())
            yield clone
        finally:
            if clone.name not in self._commands.kept:
                self._start_deletion(clone.name)
            self._finish_deletions(leaving=_DELETIONS_MAX if following and self._spares_max else 0)

    def _before_command(self, command: str) -> None:
        """Keep the pool's clones from a command that might list them, kill them, or change what they inherit."""
        if command not in _UNAFFECTED:
            self._state = None
            self._empty()

    def _empty(self) -> None:
        self._discard_spares()
        self._finish_deletions(leaving=0)

    def _start(self, *arguments: str) -> RunningCommand:
        if self._server is None:
            self._server = CommandServer(
                self._commands.environment(self._source.name), self._commands.inherited_fds
            )
        return self._server.start(arguments, Path("/"))

    def _start_clone(self) -> _Creation:
        name = new_clone_name()
        return _Creation(name, self._start("clone", name, "--json", *self._commands.clone_options))

    def _finish(self, creation: _Creation) -> Cluster:
        try:
            return self._source.from_json(self._commands, output_of("clone", creation.command.result()))
        except CommandFailed:
            self._delete_failed(creation.name)
            raise

    def _delete_failed(self, name: str) -> None:
        self._start("clusters", "delete", "--yes", name).result()  # this fails if the clone does not exist

    def _take_spare(self) -> Cluster | None:
        """Return the oldest spare clone, unless it has failed."""
        if not self._spares:
            return None
        try:
            clone = self._finish(self._spares.popleft())
        except CommandFailed:
            return None
        try:
            clone.connect().close()
        except DRIVERS[clone.engine].error:
            self._delete_failed(clone.name)
            return None
        return clone

    def _discard_spares(self) -> None:
        while self._spares:
            with suppress(CommandFailed):
                self._start_deletion(self._finish(self._spares.popleft()).name)

    def _start_deletion(self, name: str) -> None:
        self._deletions.append(self._start("clusters", "delete", "--yes", name))

    def _finish_deletions(self, *, leaving: int) -> None:
        while len(self._deletions) > leaving:
            output_of("clusters delete", self._deletions.popleft().result())
