"""Creates the segments of a volume that is restored from a backup.

Such a segment is like a fork's (forking.py). The layers of the base backup stay remote at first (layers/remote.py), and
the log above them becomes local delta layers. The manifest is written last, so a crash leaves no partial segment.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import Final

from backup.restore_plan import GroupRestorePlan
from backup.store import BackupStore
from runtime.logs import get_logger
from storage_node.layers.layer_map import SortedLog
from storage_node.layers.remote import RemoteLayer
from storage_node.log.hot_log import SegmentKey
from storage_node.restore.backup_reads import BackupReads
from storage_node.store import layer_changes
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import ArchiveDamaged, SegmentFailed, VolumeError
from volume.frame import split_by_size
from volume.ids import LSN_ZERO, Lsn, PageNumber, SegmentId, VolumeId
from volume.limits import MIB
from volume.quorum_set import QuorumSet
from volume.redo_record import HEADER
from volume.timeline import Timeline

events = get_logger("storage_node.restoring")

_WAIT_S: Final = 2.0
_DELTA_BYTES: Final = 16 * MIB
_SECTIONS_AT_ONCE: Final = 32


@dataclass(frozen=True, slots=True)
class BackupOrigin:
    """The backup from which a segment is restored: its location, the group's restore plan, and the target LSN."""

    url: str
    restore_plan: GroupRestorePlan
    lsn: Lsn
    timeline: Timeline
    """The timeline of the restored volume."""


class Restorer:
    """Restores segments from backups in background tasks, which the control plane polls."""

    def __init__(self, host: SegmentHost, reads: BackupReads, add: Callable[[SegmentStore], None]) -> None:
        self._host = host
        self._reads = reads
        self._add = add
        self._restoring: dict[SegmentKey, asyncio.Task[VolumeError | None]] = {}
        self._one_at_a_time = asyncio.Lock()
        """Only one segment at a time has its log in memory."""

    @property
    def is_idle(self) -> bool:
        return all(task.done() for task in self._restoring.values())

    async def make(
        self, volume: VolumeId, id: SegmentId, membership: QuorumSet, origin: BackupOrigin
    ) -> bool:
        """Start or poll the restore of a segment. Return True once it exists; otherwise the work
        continues, and the caller retries."""
        key = volume, id.group
        if key not in self._restoring:
            if key in self._host.segments:
                return True
            segment = SegmentStore(self._host.disk, self._host.id, volume, id, membership)
            self._restoring[key] = asyncio.create_task(self._make(segment, origin))
        task = self._restoring[key]
        await asyncio.wait([task], timeout=_WAIT_S)
        if not task.done():
            return False
        if self._restoring.get(key) is task:
            del self._restoring[key]
        if (error := task.result()) is not None:
            raise error
        return True

    async def abandon(self, key: SegmentKey) -> None:
        """Wait until no restore writes to this segment's directory, because the control plane drops
        or recreates the segment."""
        if (task := self._restoring.pop(key, None)) is not None:
            await asyncio.wait([task])

    def close(self) -> None:
        for task in self._restoring.values():
            task.cancel()

    async def _make(self, segment: SegmentStore, origin: BackupOrigin) -> VolumeError | None:
        end = origin.restore_plan.end
        base = [
            RemoteLayer(origin.url, layer) for layer in origin.restore_plan.layers if layer.lsn_from < end
        ]
        try:
            async with self._one_at_a_time:
                log = _log_above_base(segment, origin, self._reads.archive(origin.url))
                await layer_changes.restore(segment, base, log, origin.lsn, end, origin.timeline)
            await segment.save()
        except (VolumeError, OSError) as error:
            await self._host.guard(segment, layer_changes.erase(segment))
            return (
                error if isinstance(error, VolumeError) else SegmentFailed(f"restore {segment.id}: {error}")
            )
        self._add(segment)
        events.info("segment.restored", volume=segment.volume, segment=str(segment.id), lsn=origin.lsn)
        return None


async def _log_above_base(
    segment: SegmentStore, origin: BackupOrigin, backup: BackupStore
) -> AsyncIterator[SortedLog]:
    restore_plan = origin.restore_plan
    last = restore_plan.complete
    async for sections in _log_in_portions(restore_plan, backup):
        by_page: dict[PageNumber, list[bytes]] = {}
        begins = LSN_ZERO
        for records in sections:
            for page, record in records:
                lsn, previous = HEADER.unpack_from(record)[:2]
                if not last < lsn <= restore_plan.end:
                    continue
                if previous > last:
                    raise _gap(origin, segment, last)
                if not by_page:
                    begins = previous
                by_page.setdefault(page, []).append(record)
                last = lsn
            await asyncio.sleep(0)
        if by_page:
            yield SortedLog(by_page, begins, last)
    if last < restore_plan.end:
        raise _gap(origin, segment, last)


async def _log_in_portions(
    restore_plan: GroupRestorePlan, backup: BackupStore
) -> AsyncIterator[list[list[tuple[PageNumber, bytes]]]]:
    """For each delta layer to be written, yield the records of its sections."""
    for portion in split_by_size(restore_plan.sections, _DELTA_BYTES, lambda section: section.size):
        found = []
        for at in range(0, len(portion), _SECTIONS_AT_ONCE):
            found += await asyncio.gather(*map(backup.records, portion[at : at + _SECTIONS_AT_ONCE]))
        yield found


def _gap(origin: BackupOrigin, segment: SegmentStore, after: Lsn) -> ArchiveDamaged:
    return ArchiveDamaged(
        f"the backup at {origin.url} is damaged: pg{segment.id.group} lacks log after lsn {after}"
    )
