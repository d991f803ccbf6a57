"""Decides which segments copy layers, and from which peer (copying.py).

Replacements, corrupt segments and those far behind come first. History is copied for one segment at a time.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from runtime.clock import until_tick
from runtime.logs import get_logger
from runtime.loops import Signal, cancel_and_wait
from runtime.rpc.transport import Transport
from storage_node.repair.copying import Copier, pick_source
from storage_node.repair.rebuilding import Rebuilder
from storage_node.segment.condition import SegmentHealth
from storage_node.store import layer_changes
from storage_node.store.flusher import Flusher
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, VolumeError
from volume.ids import Lsn
from volume.quorum_set import Member

events = get_logger("storage_node.gossip")

_COPIES_MAX: Final = 2
"""How many segments of a node may copy layers at the same time."""

_COPY_EVERY_S: Final = 0.2
_QUIET_COPY_EVERY_S: Final = 1.0

_CANDIDATES_MAX: Final = 64

_SAME_PEER_TRIES: Final = 3
"""Another peer has different layers. So a peer is asked this often without progress before its files are given up."""

_HISTORY_PAUSE_S: Final = 0.5
_HISTORY_PAUSE_S_MAX: Final = 60.0


@dataclass(slots=True)
class _Attempts:
    """What the earlier copies of one segment have shown."""

    source: Member | None = None
    """The peer whose layers the segment has, or has begun to copy."""
    failures: int = 0
    """The attempts in a row that have made no progress."""
    history_at_s: float = 0.0
    no_deltas_at: Lsn | None = None
    """The SCL at which a copy of deltas has failed. Gossip sends frames instead."""


class CopyScheduler:
    """Runs a few copies at a time, concurrently with gossip."""

    def __init__(
        self,
        host: SegmentHost,
        copier: Copier,
        flusher: Flusher,
        transport: Transport,
        rng: random.Random,
        on_copied: Callable[[], None],
    ) -> None:
        self.copier = copier
        self.rebuilder = Rebuilder(host, copier.transfer, transport)
        self._host = host
        self._flusher = flusher
        self._rng = rng
        self._on_copied = on_copied
        self._changed = host.activity.work_list()
        self._lacking = host.activity.work_list()
        self._has_copied = Signal()
        self._copying: dict[SegmentStore, asyncio.Task[None]] = {}
        self._history: dict[SegmentStore, asyncio.Task[None]] = {}
        self._filled: set[SegmentStore] = set()
        """The segments that already have a peer's layers. Gossip brings the remaining log."""
        self._attempts: dict[SegmentStore, _Attempts] = {}

    async def run(self) -> None:
        """Fill replacements, repair corrupt segments and copy history, until cancelled."""
        try:
            while True:
                if self._copying or self._candidates():
                    await self._has_copied.wait(_COPY_EVERY_S * self._rng.uniform(0.5, 1.5))
                else:
                    idle_s = until_tick(_QUIET_COPY_EVERY_S * (2 if self._host.is_idle else 1))
                    await self._has_copied.wait(idle_s)
                for segment in self._candidates():
                    self.begin(segment)
                self._begin_history()
        finally:
            await cancel_and_wait(*self._copying.values(), *self._history.values())

    def bytes_done(self, segment: SegmentStore) -> int:
        """Return a number that changes while the segment's repair makes progress."""
        progress = self.copier.progress.get(segment)
        return self.rebuilder.bytes_done + (progress.bytes_done if progress else 0)

    def _candidates(self) -> list[SegmentStore]:
        return self._changed.select(self._needs_layers, _CANDIDATES_MAX)

    def _needs_layers(self, segment: SegmentStore) -> bool:
        """Return whether the segment must be filled or repaired."""
        fills = segment.group_slot.filling and segment.failed is None and segment not in self._filled
        return fills or is_corrupt(segment)

    def _has_slot(self, segment: SegmentStore) -> bool:
        # Only one copy runs for each group: volumes may share layers, and the next volume can then link what was copied
        # for the first.
        groups = {other.id.group for other in self._copying}
        return len(groups) < _COPIES_MAX and segment.id.group not in groups

    def begin(self, segment: SegmentStore, source: Member | None = None) -> None:
        """Start to copy layers from `source`, or from some voting peer, unless too many copies are in progress."""
        if segment in self._history:
            self._history[segment].cancel()  # the next call finds it gone
        elif self._has_slot(segment) and (source := self._source_for(segment, source)) is not None:
            self._start(self._copying, segment, source, self._copy)

    def takes_deltas(self, segment: SegmentStore) -> bool:
        """Return whether a copy of deltas could start now. It must not remove the staged files of another copy."""
        attempts = self._attempts.get(segment)
        return (
            self._has_slot(segment)
            and segment not in self._history
            and segment not in self.copier.transfer.staged
            and (attempts is None or attempts.no_deltas_at != segment.chain.scl)
        )

    def begin_deltas(self, segment: SegmentStore, source: Member | None) -> None:
        if source is not None and self.takes_deltas(segment):
            self._start(self._copying, segment, source, self._copy_deltas)

    def _begin_history(self) -> None:
        """Start to copy some segment's history, unless another copy is in progress and has not failed before."""
        if self._history or not all(self._attempts[each].failures for each in self._copying):
            return
        now_s = self._host.clock.monotonic()
        for segment in self._lacking.select(self._has_later_work, _CANDIDATES_MAX):
            attempts = self._attempts.setdefault(segment, _Attempts())
            is_due = now_s >= attempts.history_at_s and segment not in self._copying
            if is_due and (source := self._source_for(segment)) is not None:
                self._start(self._history, segment, source, self._copy_history)
                return

    def _has_later_work(self, segment: SegmentStore) -> bool:
        """Return whether a serving segment lacks history, or has staged files of a copy that it no longer needs."""
        return segment.state.serves and (segment.lacks_history or segment in self.copier.transfer.staged)

    def _source_for(self, segment: SegmentStore, offered: Member | None = None) -> Member | None:
        attempts = self._attempts.setdefault(segment, _Attempts())
        has_its_files = segment.lacks_history or segment in self.copier.transfer.staged
        is_usable = attempts.source in segment.group_slot.peers and attempts.failures < _SAME_PEER_TRIES
        if has_its_files and is_usable and (offered is None or attempts.failures):
            return attempts.source
        # The first peer is the same for all volumes, so that a fork's peer shares files with its source's peer.
        same = random.Random(f"{segment.group_slot.node} {segment.id.group}")
        attempts.source = offered or pick_source(segment, self._rng if attempts.source else same)
        return attempts.source

    def _start(
        self,
        tasks: dict[SegmentStore, asyncio.Task[None]],
        segment: SegmentStore,
        source: Member,
        work: Callable[[Member, SegmentStore], Awaitable[bool]],
    ) -> None:
        def on_done(task: asyncio.Task[None]) -> None:
            del tasks[segment]
            segment.condition.wake()
            if not attempts.failures:
                self._has_copied.set()

        attempts = self._attempts.setdefault(segment, _Attempts())
        tasks[segment] = asyncio.create_task(self._attempt(source, segment, work))
        tasks[segment].add_done_callback(on_done)

    async def _attempt(
        self, source: Member, segment: SegmentStore, work: Callable[[Member, SegmentStore], Awaitable[bool]]
    ) -> None:
        attempts, transfer = self._attempts[segment], self.copier.transfer
        received = transfer.received(segment)
        try:
            is_done = await work(source, segment)
            attempts.failures = 0 if is_done else attempts.failures + _SAME_PEER_TRIES
        except (VolumeError, OSError) as error:
            if isinstance(error, OSError):
                events.error("gossip.disk_failed", source=source.node, reason=str(error))
            else:
                events.info(
                    "segment.copy_failed", segment=str(segment.id), source=source.node, reason=str(error)
                )
            if isinstance(error, CorruptPage):
                attempts.failures += _SAME_PEER_TRIES
            else:
                attempts.failures = attempts.failures + 1 if transfer.received(segment) == received else 1
            if isinstance(error, OSError) or segment.lacks_room:
                await transfer.discard(segment)
        pause_s = _HISTORY_PAUSE_S * 2 ** min(attempts.failures // _SAME_PEER_TRIES, 8)
        pause_s = min(pause_s, _HISTORY_PAUSE_S_MAX) * self._rng.uniform(0.5, 1.0)
        attempts.history_at_s = self._host.clock.monotonic() + (pause_s if attempts.failures else 0.0)

    async def _copy(self, source: Member, segment: SegmentStore) -> bool:
        if is_corrupt(segment):
            taken = await self.rebuilder.rebuild(segment) or await self.copier.repair(source, segment)
            if taken:
                self.rebuilder.forget(segment)
        else:
            taken = await self.copier.copy(source, segment)
            self._filled.add(segment)  # if the peer has no layers that we lack, its log is enough
        await self._announce(segment, taken)
        return not self._needs_layers(segment)

    async def _copy_deltas(self, source: Member, segment: SegmentStore) -> bool:
        taken = False
        try:
            taken = await self.copier.copy_deltas(source, segment, self._flusher.flush)
        except VolumeError:
            await self.copier.transfer.discard(segment)  # at most one delta
            raise
        finally:
            self._attempts[segment].no_deltas_at = None if taken else segment.chain.scl
        await self._announce(segment, taken)
        return True

    async def _announce(self, segment: SegmentStore, has_changed: bool) -> None:
        if has_changed:
            await self._host.sync_segments([segment])
            self._host.notify_watchers(segment)
        self._on_copied()  # fetch the log that follows the layers

    async def _copy_history(self, source: Member, segment: SegmentStore) -> bool:
        """Copy the history, unless it has left the retention window, or no voter has it."""
        window_from = segment.retention.volume_window
        if segment.lacks_history and (window_from is None or window_from < segment.layers.retained_from):
            for peer in dict.fromkeys([source, *(it for it in segment.group_slot.peers if not it.filling)]):
                self._attempts[segment].source = peer
                if await self.copier.copy_history(peer, segment):
                    return True
        await self.copier.transfer.discard(segment)
        if segment.lacks_history:
            await layer_changes.end_history(segment)
        return True

    async def forget(self, segment: SegmentStore) -> None:
        """Stop copying layers for a segment that is being removed, since a new segment may soon use its directory."""
        await cancel_and_wait(*filter(None, (self._copying.get(segment), self._history.get(segment))))
        self._filled.discard(segment)
        self._attempts.pop(segment, None)
        self.copier.transfer.forget(segment)
        self.rebuilder.forget(segment)

    def waits_for_layers(self, segment: SegmentStore) -> bool:
        """Return whether the segment needs a peer's layers before log is useful to it."""
        return segment in self._copying or (segment.group_slot.filling and segment not in self._filled)


def is_corrupt(segment: SegmentStore) -> bool:
    return segment.condition.health is SegmentHealth.CORRUPT
