"""Bounds the WAL that crash recovery must replay, with additional checkpoints.

In a large database, nearly every transaction changes another block, which recovery must fetch from storage. A small
`max_wal_size` would bound that, too. But PostgreSQL would then write checkpoints without a pause during a bulk load, and
spread each one over its whole interval, so that recovery would replay up to two intervals.
"""

import asyncio
from typing import Final

import psycopg

from db_instance.engines.engine import Activity
from db_instance.engines.postgres.monitoring.monitor import CheckpointSettings
from db_instance.engines.postgres.postmaster import Postmaster
from runtime.loops import ErrorLog

_SHARE_OF_WAL_SIZE: Final = 1 / 256
"""1 MB by default, or about 2,500 transactions of TPC-B. Less WAL needs no checkpoint."""

_SHARE_OF_TIMEOUT: Final = 1 / 20
"""3 s by default: the least time between checkpoints, which limits their cost in throughput."""


class RecoveryTimeTarget:
    """Starts a writer's additional checkpoints. A user who raises `max_wal_size` or `checkpoint_timeout` gets fewer."""

    def __init__(self, server: Postmaster) -> None:
        self._server = server
        self._clock = server.clock
        self._redo = 0
        self._completed_s = 0.0
        """When the last checkpoint was first seen to be complete, whoever had started it."""
        self._task: asyncio.Task[None] | None = None
        server.on_exit.callback(self._close)

    def observe(self, activity: Activity, settings: CheckpointSettings) -> None:
        """Start a checkpoint if one is due. Call this with each new activity of the writer."""
        now_s, redo = self._clock.monotonic(), activity.position - activity.redo_bytes
        if redo != self._redo:
            self._redo, self._completed_s = redo, now_s
        if (
            activity.redo_bytes > _SHARE_OF_WAL_SIZE * settings.max_wal_bytes
            and now_s - self._completed_s >= _SHARE_OF_TIMEOUT * settings.timeout_s
            and (self._task is None or self._task.done())
        ):
            self._task = asyncio.create_task(self._checkpoint())

    async def _checkpoint(self) -> None:
        with ErrorLog("checkpoint.failed", psycopg.Error):
            async with await self._server.sessions.connect() as session:
                await session.execute("CHECKPOINT")
        self._completed_s = self._clock.monotonic()

    def _close(self) -> None:
        if self._task is not None:
            self._task.cancel()
