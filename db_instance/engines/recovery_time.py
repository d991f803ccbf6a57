"""Bounds the log that crash recovery must replay, with additional checkpoints.

In a large database, nearly every transaction changes another block, which recovery must fetch from storage. A small
limit for the engine's log would bound that, too. But the engine would then write checkpoints without a pause during a
bulk load.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from runtime.clock import Clock
from runtime.loops import ErrorLog

_SHARE_OF_LOG: Final = 1 / 256
"""1 MB of either engine's default limit, or about 2,500 transactions of TPC-B. Less log needs no checkpoint."""


class RecoveryTimeTarget:
    """Starts a writer's additional checkpoints. `checkpoint` writes one, and may raise `error`."""

    def __init__(
        self, clock: Clock, checkpoint: Callable[[], Awaitable[object]], error: type[Exception]
    ) -> None:
        self._clock = clock
        self._checkpoint = checkpoint
        self._errors = ErrorLog("checkpoint.failed", error)
        self._position = 0
        self._completed_s = clock.monotonic()
        self._task: asyncio.Task[None] | None = None

    def note_checkpoint(self, position: int) -> None:
        """Note where the engine's last checkpoint is. A new one postpones the next, whoever has started it."""
        if position != self._position:
            self._position, self._completed_s = position, self._clock.monotonic()

    def start_if_due(self, redo_bytes: int, *, log_bytes_max: int, interval_s: float) -> None:
        """Call this with each new activity of the writer. `interval_s` is the least time between two checkpoints,
        which limits their cost in throughput."""
        if (
            redo_bytes > _SHARE_OF_LOG * log_bytes_max
            and self._clock.monotonic() - self._completed_s >= interval_s
            and (self._task is None or self._task.done())
        ):
            self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        with self._errors:
            await self._checkpoint()
        self._completed_s = self._clock.monotonic()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
