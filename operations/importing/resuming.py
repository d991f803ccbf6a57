"""Lets a first copy outlive its target's writer.

The progress of a copy is valid only as long as the source keeps its snapshot, which ends with the worker's session.
So the progress is in the worker's memory, and is not stored.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final, TypeVar

from clients.reporting import activity, notice
from cluster.errors import CommandFailed, Interrupted
from operations.history.engine import Server

T = TypeVar("T")
NextTarget = Callable[[], Server]

_LOSSES_MAX: Final = 20
_CONNECTS_MAX: Final = 120
_SETTLE_S: Final = 0.5
"""A server that stops does not close all of its sessions at the same moment."""


@dataclass
class CopyTarget:
    """The current writer of a copy. An idle session with it tells a lost writer from a statement that it refused."""

    server: Server
    next_target: NextTarget | None
    errors: type[Exception]
    connect: Callable[[Server], Callable[[], object]]
    """Opens that session, and returns a function that raises once it is closed."""
    check_source: Callable[[], object]
    """Raises if the source's session or snapshot is gone."""
    losses: int = 0

    def __post_init__(self) -> None:
        self._connect()

    def _connect(self) -> None:
        for _ in range(_CONNECTS_MAX):  # the control plane may not have noticed the loss yet
            if self.next_target is None:
                break
            with suppress(self.errors):
                self._ping = self.connect(self.server)
                return
            time.sleep(_SETTLE_S)
            self.server = self.next_target()
        self._ping = self.connect(self.server)

    def _fails(self, check: Callable[[], object]) -> bool:
        try:
            check()
        except self.errors:
            return True
        return False

    def _is_lost(self) -> bool:
        """After an error, return whether the writer is lost. Raises Interrupted if the source is."""
        if self.next_target and self._fails(self.check_source):
            raise Interrupted("the copy has lost its session at the source")
        return self.has_lost_writer()

    def has_lost_writer(self) -> bool:
        if self.next_target is None:
            return False
        time.sleep(_SETTLE_S)
        return self._fails(self._ping)

    @contextmanager
    def or_start_again(self) -> Iterator[None]:
        """For a short step that cannot be repeated, such as creating the schema."""
        try:
            yield
        except (CommandFailed, self.errors) as error:
            if self._is_lost():
                raise Interrupted("the writer was lost during a step that cannot be continued") from error
            raise

    def continuing(self, step: Callable[[], T]) -> T:
        """Run a step, and repeat it on the next writer for as long as the source has its snapshot."""
        while True:
            try:
                return step()
            except (CommandFailed, self.errors) as error:
                if isinstance(error, Interrupted) or self.losses == _LOSSES_MAX or not self._is_lost():
                    raise
            assert self.next_target is not None
            self.losses += 1
            with activity("waiting for the next writer"):
                self.server = self.next_target()
                self._connect()


def report_continuation(finished: int, total: int) -> None:
    notice(f"the writer was lost. The copy continues, and keeps {finished} of {total} tables")
