"""Decides when a reader moves to a newer read snapshot, and waits until that is safe (overlay/rebase.py)."""

import asyncio
from typing import Final, Protocol

from clients.instance import WriterState
from db_instance.engines.engine import EngineError
from db_instance.overlay.evict import FileParts
from db_instance.overlay.location import is_low
from db_instance.overlay.memory_budget import MemoryBudget
from db_instance.overlay.rebase import evict_from_kernel, rebase
from db_instance.overlay.store import LocalOverlay
from db_instance.roles.role import InstanceContext, events
from db_instance.served_files import ServedFiles
from runtime.clock import until_tick
from runtime.loops import ErrorLog
from runtime.system.cgroups import usable_bytes
from runtime.system.disk_load import load_of
from runtime.uninterrupted import uninterruptible_exit_stack
from volume.errors import VolumeError
from volume.limits import GIB, MIB
from volume.read_point import ReadPoint
from volume_client.view import ReadSnapshot

GROWTH_BYTES: Final = 2 * GIB
"""A reader moves when its overlay has grown by this much."""

_GROWTH_BYTES_MIN: Final = 16 * MIB
_GROWTH_PER_CACHE: Final = 4
"""An instance that may use little disk for its local cache also keeps its overlay small."""

IN_USE_OVERDUE_S_MAX: Final = 7 * 24 * 3600.0
"""How long storage keeps expired history for a reader that is in use and cannot rebase. A restart closes its sessions."""

_POLL_S: Final = 1.0
_RETRY_S: Final = 10.0
_CHECKPOINT_WAIT_S: Final = 150.0
"""How long a busy writer has for a checkpoint of its own, which slows it down less than a requested one."""
_REPLAY_WAIT_S: Final = 600.0


class Replica(Protocol):
    """What a rebase needs from the reader's role."""

    @property
    def writer_is_busy(self) -> bool: ...
    async def ask_writer(self, *, for_rebase: bool = False) -> WriterState: ...
    async def request_checkpoint(self) -> None: ...
    async def open_read_snapshot(self, point: ReadPoint) -> ReadSnapshot: ...
    async def replayed(self) -> int:
        """Return the position up to which the engine has replayed the log now. Raises EngineError."""


class Rebasing:
    """Keeps the overlay of one run of a reader's engine bounded, and also the history that its snapshot pins."""

    def __init__(
        self, context: InstanceContext, replica: Replica, overlay: LocalOverlay, served: ServedFiles
    ) -> None:
        self._context = context
        self._replica = replica
        self._overlay = overlay
        self._served = served
        self._memory = MemoryBudget(usable_bytes())
        self._disk = load_of(overlay.disk)
        self._shared_files = 0
        self._errors = ErrorLog("reader.not_rebased", VolumeError, EngineError, OSError)

    @property
    def works(self) -> bool:
        """False if the engine's readers cannot move, or if the last attempt has failed."""
        return self._served.files.tree.file_names.is_shared is not None and not self._errors.reason

    @property
    def disk_is_saturated(self) -> bool:
        return self._disk.use().state.is_saturated

    def needs_restart(self, *, is_in_use: bool) -> bool:
        """Return True if the snapshot has pinned expired history for too long, and no rebase can release it."""
        return not self.works and self._overlay.snapshot.overdue_s > (
            IN_USE_OVERDUE_S_MAX if is_in_use else 0
        )

    async def run(self) -> None:
        """Rebase whenever that is due, until cancelled."""
        if not self.works:
            await asyncio.Future()
        clock, least_bytes = self._context.clock, 0
        while True:
            await clock.sleep(_RETRY_S if self._errors.reason else until_tick(_POLL_S))
            self._memory.observe(self._disk.use().state)
            self._overlay.limit_memory(self._memory.size_bytes)
            least_bytes = min(least_bytes, size_bytes := self._overlay.size_bytes)
            if self._is_due(size_bytes - least_bytes):
                with self._errors, self._overlay.marked():
                    await self._until_checkpoint()
                    await self._move(await self._replica.ask_writer(for_rebase=True))
                    least_bytes = self._overlay.size_bytes

    def _is_due(self, grown_bytes: int) -> bool:
        config = self._context.config
        by_cache = max(_GROWTH_BYTES_MIN, _GROWTH_PER_CACHE * config.local_cache_bytes or GROWTH_BYTES)
        by_memory = self._memory.growth_bytes_max(self._shared_files)
        if grown_bytes > min(GROWTH_BYTES, by_cache, by_memory) or self._overlay.snapshot.overdue_s:
            return True
        return grown_bytes > GROWTH_BYTES // 8 and is_low(self._overlay.disk)

    async def _until_checkpoint(self) -> None:
        """Return when the writer has completed a checkpoint that covers every change in the overlay so far."""
        clock, replica = self._context.clock, self._replica
        position, due_s = await replica.replayed(), clock.monotonic() + _CHECKPOINT_WAIT_S
        ask_s = 0.0
        while (redo := (await replica.ask_writer()).redo) <= position:
            if not redo:
                raise EngineError("the writer has not reported its last checkpoint")
            now_s = clock.monotonic()
            if now_s > due_s + _REPLAY_WAIT_S:
                raise EngineError("the writer completes no checkpoint")
            if now_s >= ask_s and (now_s > due_s or not replica.writer_is_busy):
                await replica.request_checkpoint()
                ask_s = clock.monotonic() + _RETRY_S / 2
            await clock.sleep(_POLL_S)

    async def _move(self, writer: WriterState) -> None:
        context, overlay, before_bytes = self._context, self._overlay, self._overlay.size_bytes
        if not writer.redo:
            raise EngineError("the writer has not reported its last checkpoint")
        old, new = overlay.snapshot, await self._replica.open_read_snapshot(writer.point)

        async def close_unused() -> None:
            await (old if overlay.snapshot is new else new).close()
            if overlay.snapshot is new:
                new.use(context.local_cache)

        async with uninterruptible_exit_stack() as stack:
            stack.push_async_callback(close_unused)
            await self._until_replayed(writer.position)
            began_s = context.clock.monotonic()
            new.keep_homes_of(old)
            changed = await new.pages_changed_since(old)
            self._shared_files = await rebase(
                self._served.files, overlay, new, self._evict, context.clock, changed
            )
        events.info(
            "reader.rebased",
            lsn=new.at.lsn,
            before_bytes=before_bytes,
            private_bytes=overlay.size_bytes,
            memory_bytes_max=self._memory.size_bytes,
            took_s=round(context.clock.monotonic() - began_s, 2),
        )

    async def _until_replayed(self, position: int) -> None:
        clock = self._context.clock
        deadline_s = clock.monotonic() + _REPLAY_WAIT_S
        while await self._replica.replayed() < position:
            if clock.monotonic() > deadline_s:
                raise EngineError("the reader's replay is too far behind")
            await clock.sleep(_POLL_S / 4)

    async def _evict(self, stale: FileParts) -> None:
        self._served.mount.take_back_reads()
        await evict_from_kernel(self._served.mount.folder, stale)
