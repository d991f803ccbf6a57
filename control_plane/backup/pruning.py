"""Runs beside an uploader: copies the cluster's snapshots into the backup, and prunes expired data."""

from functools import partial
from typing import Final

from backup.contents import BackupIndex, BackupSnapshot, BaseBackupEntry
from backup.pruning import KeptObjects, delete_unused, merge_old_chunks
from backup.retention import trimmed
from backup.snapshots import with_snapshot
from control_plane.backup.log_chain import BackupContext
from control_plane.backup.uploader import Uploader
from control_plane.state.models.core import PlacedVolume
from control_plane.state.volumes.backups import snapshots_to_back_up
from runtime.logs import get_logger
from runtime.loops import run_loop

events = get_logger("control.backup")

_RETRY_SHARE: Final = 0.1
"""After a failure, pruning waits for this fraction of its usual interval."""


class Pruner:
    """The controller of one backup's snapshots and retention."""

    def __init__(self, uploader: Uploader, context: BackupContext) -> None:
        self._uploader = uploader
        self._context = context
        self._prune_at_s = 0.0
        self._attempts = 0

    async def run(self) -> None:
        """Copy snapshots and prune, until cancelled."""
        await run_loop(self._reconcile, self._context.pace.round_s)

    async def _reconcile(self) -> None:
        # While the end of its log is unknown, the backup may be corrupt, or belong to a copy of this cluster.
        if self._uploader.log.end and any(span.bases for span in self._uploader.index.spans):
            await self._uploader.attempt("snapshot", self._copy_next_snapshot)
            if self._context.clock.monotonic() >= self._prune_at_s:
                await self._uploader.attempt("retention", self.prune)

    async def _copy_next_snapshot(self) -> None:
        """Copy one pending snapshot, chosen round-robin so that an unreadable one delays no other."""
        state, uploader = await self._context.metadata.state(), self._uploader
        if waiting := snapshots_to_back_up(state, uploader.backup.cluster, uploader.index):
            self._attempts += 1
            await self._copy(waiting[self._attempts % len(waiting)])

    async def _copy(self, snapshot: PlacedVolume) -> None:
        def add_to_index(index: BackupIndex, base: BaseBackupEntry) -> BackupIndex:
            return with_snapshot(
                index, snapshot.id, BackupSnapshot(snapshot.name, base, index.spans[-1].properties)
            )

        mark = await self._context.marks.origin(snapshot.id, int(1e6 * self._context.clock.now()))
        await self._uploader.store_base(snapshot.id, mark, add_to_index)
        events.info("backup.snapshot", cluster=self._uploader.backup.cluster, snapshot=snapshot.name)

    async def prune(self) -> None:
        """Drop what has expired from the index, delete the unused objects, and merge old log chunks."""
        uploader, clock, pause_s = self._uploader, self._context.clock, self._context.pace.prune_s
        archive, backup, kept = uploader.archive, uploader.backup, KeptObjects(uploader.archive)
        self._prune_at_s = clock.monotonic() + _RETRY_SHARE * pause_s
        async with uploader.copying:  # a new generation would invalidate a running upload
            history = self._context.clock_history()
            skipped_s = history.skipped_s(backup.keep_s)
            trim = partial(
                trimmed, now_s=history.now_s, keep_s=backup.keep_s, step_s=pause_s, skipped_s=skipped_s
            )
            index = await archive.own_index(backup.identity)
            if (new := trim(index)).bases != index.bases:
                await kept.confirm(new)
            await uploader.change(trim)
        # Deletion comes first, because merging fails in a full store.
        freed, left = await delete_unused(archive, backup.identity, kept)
        uploader.note_size(left)
        if merged := await merge_old_chunks(archive, backup.identity, int(1e6 * (clock.now() - pause_s))):
            freed += (await delete_unused(archive, backup.identity, kept, "log")).freed_bytes
        self._prune_at_s = clock.monotonic() + pause_s
        if freed or merged:
            events.info("backup.tidied", cluster=backup.cluster, bytes_deleted=freed, pieces_joined=merged)
