"""Decides which segments copy layers from a peer (copying.py): replacements, corrupt ones, and those far behind."""

import asyncio
import random
from collections.abc import Callable
from typing import Final

from runtime.clock import until_tick
from runtime.logs import get_logger
from runtime.loops import Signal
from storage_node.repair.copying import Copier, pick_source
from storage_node.segment.condition import SegmentHealth
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import VolumeError
from volume.quorum_set import Member

events = get_logger("storage_node.gossip")

_COPIES_MAX: Final = 2
"""How many segments of a node may copy layers at the same time."""

_COPY_EVERY_S: Final = 0.2
_QUIET_COPY_EVERY_S: Final = 1.0

_CANDIDATES_MAX: Final = 64


class CopyScheduler:
    """Runs a few copies at a time, concurrently with gossip."""

    def __init__(
        self, host: SegmentHost, copier: Copier, rng: random.Random, on_copied: Callable[[], None]
    ) -> None:
        self._host = host
        self._copier = copier
        self._rng = rng
        self._on_copied = on_copied
        self._changed = host.activity.work_list()
        self._has_copied = Signal()
        self._copying: dict[SegmentStore, asyncio.Task[None]] = {}
        self._filled: set[SegmentStore] = set()
        """The segments that already have a peer's layers. Gossip brings the remaining log."""
        self._tried: set[SegmentStore] = set()
        """The segments for which a copy was started before."""

    async def run(self) -> None:
        """Fill replacements and repair corrupt segments, until cancelled."""
        try:
            while True:
                if self._copying or self._candidates():
                    await self._has_copied.wait(_COPY_EVERY_S * self._rng.uniform(0.5, 1.5))
                else:
                    await asyncio.sleep(until_tick(_QUIET_COPY_EVERY_S * (2 if self._host.is_idle else 1)))
                for segment in self._candidates():
                    self.begin(segment)
        finally:
            for task in self._copying.values():
                task.cancel()
            await asyncio.gather(*self._copying.values(), return_exceptions=True)

    def _candidates(self) -> list[SegmentStore]:
        return self._changed.select(self._needs_layers, _CANDIDATES_MAX)

    def _needs_layers(self, segment: SegmentStore) -> bool:
        """Return whether the segment must be filled or repaired."""
        fills = segment.group_slot.filling and segment.failed is None and segment not in self._filled
        return fills or is_corrupt(segment)

    def begin(self, segment: SegmentStore, source: Member | None = None) -> None:
        """Start to copy layers from `source`, or from some voting peer, unless too many copies are in progress."""
        # Only one copy runs for each group: volumes may share layers, and the next volume can then link what was copied
        # for the first.
        groups = {other.id.group for other in self._copying}
        if len(groups) >= _COPIES_MAX or segment.id.group in groups:
            return
        if source is None:
            # The first peer is the same for all volumes, so that a fork's peer shares files with its source's peer.
            same = random.Random(f"{segment.group_slot.node} {segment.id.group}")
            source = pick_source(segment, self._rng if segment in self._tried else same)
            self._tried.add(segment)
        if source is not None:
            self._copying[segment] = asyncio.create_task(self._copy(source, segment))

    async def _copy(self, source: Member, segment: SegmentStore) -> None:
        try:
            if is_corrupt(segment):
                taken = await self._copier.repair(source, segment)
            else:
                taken = await self._copier.copy(source, segment)
                self._filled.add(segment)  # if the peer has no layers that we lack, its log is enough
            if taken:
                await self._host.sync_segments([segment])
                self._host.notify_watchers(segment)
            if not self._needs_layers(segment):
                self._has_copied.set()
            self._on_copied()  # fetch the log that follows the layers
        except VolumeError as error:
            events.info("segment.copy_failed", segment=str(segment.id), source=source.node, reason=str(error))
        except OSError as error:
            events.error("gossip.disk_failed", source=source.node, reason=str(error))
        finally:
            self._copying.pop(segment, None)
            segment.condition.wake()

    async def forget(self, segment: SegmentStore) -> None:
        """Stop copying layers for a segment that is being removed, since a new segment may soon use its directory."""
        self._filled.discard(segment)
        self._tried.discard(segment)
        copying = self._copying.pop(segment, None)
        if copying is not None:
            copying.cancel()
            await asyncio.gather(copying, return_exceptions=True)

    def waits_for_layers(self, segment: SegmentStore) -> bool:
        """Return whether the segment needs a peer's layers before log is useful to it."""
        return segment in self._copying or (segment.group_slot.filling and segment not in self._filled)


def is_corrupt(segment: SegmentStore) -> bool:
    return segment.condition.health is SegmentHealth.CORRUPT
