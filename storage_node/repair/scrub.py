"""Scrubbing: reads all files of the node and verifies their checksums, which finds corruption in data that is never read.

Corruption is repaired from other copies of the data:

    layer      the segment rejects requests until the layer is rebuilt (rebuilding.py) or replaced (copying.py)
    hot log    the frames are also in memory: they are flushed to layers, and the file is removed
    manifest   is rewritten from memory, like the epoch file, the lists of deferred segments and the file that names the node

A scrub that a user starts is throttled while clients are served. The daily scrub is always throttled.
"""

import asyncio
import random
from collections.abc import Awaitable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from runtime.files.disk import File, UncachedFile
from runtime.logs import get_logger
from runtime.loops import Signal
from storage_node.layers.compressed_file import COMPRESSED_FORMAT
from storage_node.layers.coverage import LayerInfo
from storage_node.layers.layer_file import LOG_FORMAT, LayerReader
from storage_node.log.hot_log import LogFile
from storage_node.repair.copy_scheduler import CopyScheduler
from storage_node.segment.condition import SegmentHealth
from storage_node.store.deferred_segments import DeferredSegments
from storage_node.store.disk_share import BACKGROUND_SHARE
from storage_node.store.flusher import Flusher
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, SegmentFailed, VolumeError
from volume.limits import KIB
from volume.page import extend_checksum
from volume.quorum import WRITE_QUORUM
from volume.quorum_set import Member

events = get_logger("storage_node.scrub")

EVERY_S: Final = 86_400.0
"""Corruption should be found before a second copy is corrupted, which takes months."""

_SLEEP_FACTOR: Final = 3
"""While clients are served, a scrub sleeps three times as long as it works."""

_SLOW_SLEEP_FACTOR: Final = 19
"""The daily scrub uses a twentieth of a core, because no user waits for it. It takes half a day instead of half an hour."""

_SLICE_BYTES: Final = 256 * KIB
_SLICE_STEPS: Final = 64
"""A slice of work ends after this many bytes or steps, which is about a millisecond. Then other tasks run."""

_POLL_S: Final = 0.1
_NO_PROGRESS_S: Final = 60.0
_REPAIR_S_MAX: Final = 1800.0
"""How long a scrub waits for the repair of a segment: without any progress, and in total."""

_LINES_MAX: Final = 1_000
"""A report lists at most this many findings, so that it fits into one message."""


@dataclass(slots=True)
class ScrubProgress:
    """The progress of the last scrub, and what it found."""

    number: int = 0
    running: bool = False
    bytes_done: int = 0
    bytes_total: int = 0
    layers: int = 0
    frames: int = 0
    found: list[str] = field(default_factory=list)
    mended: list[str] = field(default_factory=list)


class Scrubber:
    """The background task that verifies the node's files, repairs corruption, and reports its findings."""

    def __init__(
        self,
        host: SegmentHost,
        flusher: Flusher,
        copies: CopyScheduler,
        deferred: DeferredSegments,
        rng: random.Random,
    ) -> None:
        self.report = ScrubProgress()
        self.bytes_read = 0
        self.damage = 0
        self._host = host
        self._clock = host.clock
        self._flusher = flusher
        self._copies = copies
        self._deferred = deferred
        self._rng = rng
        self._checked: dict[int, Exception | None] = {}
        """The result for each file, by inode number. Forks share files with their source, and each file is read once."""
        self._asked = Signal()
        self._slow = False
        self._served_before = 0
        self._slice_bytes = self._slice_steps = 0
        self._slice_began = 0.0

    def start(self) -> None:
        """Start a scrub. If the daily one is running, speed it up instead."""
        self._slow = False
        if not self.report.running:
            self._begin()
            self._asked.set()

    async def run(self) -> None:
        """Scrub once a day, and on request. Each node starts at a random time of day."""
        wait_s = self._rng.uniform(0.0, EVERY_S)
        while True:
            if not await self._asked.wait(wait_s):
                self._slow = True
                self._begin()
            try:
                await self._scrub()
            finally:
                self.report.running = False
            wait_s = EVERY_S

    def _begin(self) -> None:
        self.report = ScrubProgress(self.report.number + 1, running=True)

    async def _scrub(self) -> None:
        """Verify the files that exist now. The next scrub verifies newer ones."""
        self._checked.clear()
        files = {log: log.file.size for log in self._host.log.files}
        began = self._slice_began = self._clock.monotonic()
        report, segments = self.report, dict[SegmentStore, tuple[LayerInfo, ...]]()
        report.bytes_total = sum(files.values())
        for segment in list(self._host.segments.values()):
            if infos := segments.setdefault(segment, segment.layers.local):
                report.bytes_total += sum(info.size_bytes for info in infos)
                await asyncio.sleep(0)
        await self._host.epochs.check(partial(self._rewrite, self._host.id))
        await self._deferred.check(partial(self._rewrite, self._host.id))
        for log, size in files.items():
            done_after = report.bytes_done + size
            await self._check_log(log)
            report.bytes_done = done_after
        for segment, infos in segments.items():
            done_after = report.bytes_done + sum(info.size_bytes for info in infos)
            if self._is_here(segment):
                await self._check_manifest(segment)
                await self._check_layers(segment, infos)
            report.bytes_done = done_after
        events.info(
            "scrub.done",
            number=report.number,
            layers=report.layers,
            frames=report.frames,
            bytes=report.bytes_total,
            damaged=len(report.found),
            mended=len(report.mended),
            seconds=round(self._clock.monotonic() - began, 3),
        )

    def _is_here(self, segment: SegmentStore) -> bool:
        return self._host.segments.get(segment.key) is segment and not segment.group_slot.removed

    # The hot log

    async def _check_log(self, log: LogFile) -> None:
        lines = []
        try:
            for size, problem in self._host.log.verify(log):
                if problem:
                    lines.append(self._found(f"{self._host.id}: hot log {log.name}, {problem}"))
                else:
                    self.report.frames += 1
                await self._step(size)
        except OSError as error:
            lines.append(self._found(f"{self._host.id}: hot log {log.name}: {error}"))
        if not lines:
            return
        why_not = "" if await self._remove(log) else "segments still need the file"
        for line in lines:
            self._record_outcome(line, "its log was written to layers, and the file was removed", why_not)

    async def _remove(self, log: LogFile) -> bool:
        """Flush the file's log to layers, and remove the file. A segment with a gap below this log must fill it first."""
        deadline = self._clock.monotonic() + _NO_PROGRESS_S
        self._host.log.begin_file()
        while not log.released:
            for key, lsn in log.last_lsn.items():
                segment = self._host.segments.get(key)
                if segment is not None and segment.failed is None and segment.flushed_lsn < lsn:
                    await self._flusher.flush(segment)
            self._flusher.release_log()
            if not log.released:
                if self._clock.monotonic() > deadline:
                    return False
                await self._clock.sleep(_POLL_S)
        return True

    # Segments

    async def _check_manifest(self, segment: SegmentStore) -> None:
        async with segment.lock:
            if problem := segment.manifest.problem():
                await self._rewrite(_name(segment), problem, segment.save())

    async def _check_layers(self, segment: SegmentStore, infos: tuple[LayerInfo, ...]) -> None:
        """Verify the layers, and have all corrupt ones repaired together."""
        errors: dict[LayerInfo, Exception] = {}
        for info in infos:
            if segment.failed is not None:
                break
            if (found := await self._error_in(segment, info)) is not None:
                errors[info] = found
            await self._step(0)
        errors = {info: found for info, found in errors.items() if info.name in segment.layers.folder.readers}
        error = next(iter(errors.values()), None)
        problem = segment.failed or error
        if problem is None or not self._is_here(segment):
            return
        line = self._found(f"{_name(segment)}: {problem}")
        if errors:
            self._copies.rebuilder.suspect(segment, errors)
        why_not = await self._repair(segment, error)
        how = (
            "rebuilt, or replaced by a peer's layers"
            if self._is_here(segment)
            else "another node has the segment now"
        )
        self._record_outcome(line, how, why_not)

    async def _error_in(self, segment: SegmentStore, info: LayerInfo) -> Exception | None:
        """Compaction may remove the layer at any time. The caller then ignores its error."""
        try:
            return await self._verify_file(segment.layers.folder.open_file(info.name), info)
        except OSError as error:
            return error

    async def _verify_file(self, file: File, info: LayerInfo) -> Exception | None:
        """Verify a layer's file, unless this scrub has already done so. Return its error, or None."""
        try:
            if file.number not in self._checked:
                if self._host.disk_share.is_contended or not await self._check_blobs(file, info):
                    await self._check_every_byte(file, info)
                self._checked[file.number] = None
                self.report.layers += 1
        except (VolumeError, OSError) as error:
            self._checked[file.number] = error
        finally:
            file.close()
        return self._checked[file.number]

    async def _check_blobs(self, file: File, info: LayerInfo) -> bool:
        """Verify the index and each blob. Return False if the whole file must be verified instead."""
        layer, done = LayerReader(UncachedFile(file), info.name), self.report.bytes_done
        if layer.file_format in (LOG_FORMAT, COMPRESSED_FORMAT):
            return False
        for entry in layer.entries():
            layer.blob(entry)
            await self._step(entry.size)
            if not self._slice_steps and self._host.disk_share.is_contended:
                self.report.bytes_done = done
                return False
        return True

    async def _check_every_byte(self, file: File, info: LayerInfo) -> None:
        """Verify the checksum of the whole file.

        A layer made from a bulk file has bytes that no read needs, but if they are corrupt, peers reject their copy of
        it. A compressed layer is verified in the same way, which avoids decompressing it, and so is any layer on a
        contended disk.
        """
        crc, on_disk, share = 0, UncachedFile(file), self._host.disk_share
        for offset in range(0, file.size, _SLICE_BYTES):
            if share.is_contended:
                data = await share.read(file, offset, _SLICE_BYTES, BACKGROUND_SHARE)
                self._slice_began = self._clock.monotonic()
            else:
                data = on_disk.read(offset, _SLICE_BYTES)
            crc = extend_checksum(crc, data)
            await self._step(len(data))
        if crc != info.crc:
            raise CorruptPage(f"read layer {info.name}: checksum differs")

    async def _repair(self, segment: SegmentStore, error: Exception | None) -> str:
        """Wait until the segment is repaired. Return why that has failed, or "" on success."""
        if not segment.group_slot.peers:
            return "there is no other copy"
        if segment.failed is None:
            others = await self._other_copies(segment)
            if segment.group_slot.other_votes(others) < WRITE_QUORUM:
                return f"the segment still serves, because only {len(others)} other copies do"
            segment.condition.fail(str(error), SegmentHealth.CORRUPT, error)
        now = self._clock.monotonic()
        give_up, deadline, copied = now + _REPAIR_S_MAX, now + _NO_PROGRESS_S, 0
        while self._is_here(segment) and segment.failed is not None:
            if segment.condition.health is not SegmentHealth.CORRUPT:
                return segment.failed
            now, done = self._clock.monotonic(), self._copies.bytes_done(segment)
            if done != copied:
                copied, deadline = done, now + _NO_PROGRESS_S
            if now > min(deadline, give_up):
                return "no peer has sent its layers in time"
            await self._clock.sleep(_POLL_S)
        return ""

    async def _other_copies(self, segment: SegmentStore) -> list[Member]:
        """Return the other copies that are serving. Scrubs run on many nodes, and together they must not break a quorum."""
        deadline = self._clock.monotonic() + _NO_PROGRESS_S
        while True:
            await self._clock.sleep(self._rng.uniform(0.0, 1.0))
            others = await self._copies.copier.serving_peers(segment)
            has_quorum = segment.group_slot.other_votes(others) >= WRITE_QUORUM
            if has_quorum or segment.failed is not None or self._clock.monotonic() > deadline:
                return others

    # The report

    async def _rewrite(self, owner: str, problem: str, writing: Awaitable[None]) -> None:
        line, why_not = self._found(f"{owner}: {problem}"), ""
        try:
            await writing
        except (SegmentFailed, OSError) as error:
            why_not = str(error)
        self._record_outcome(line, "written again from memory", why_not)

    def _found(self, line: str) -> str:
        self.damage += 1
        events.error("scrub.damage", node=self._host.id, what=line)
        if len(self.report.found) < _LINES_MAX:
            self.report.found.append(line)
        return line

    def _record_outcome(self, line: str, how: str, why_not: str) -> None:
        """Record `how` the corruption was repaired, or `why_not`."""
        found = self.report.found
        if why_not:
            events.error("scrub.not_mended", node=self._host.id, what=line, reason=why_not)
            if line in found:
                found[found.index(line)] = f"{line}; not repaired: {why_not}"
        else:
            events.info("scrub.mended", node=self._host.id, what=line, how=how)
            if line in found:
                self.report.mended.append(f"{line}; {how}")

    async def _step(self, size: int) -> None:
        """Count the bytes read. After a slice of work, yield to other tasks, for longer while clients are served."""
        self.report.bytes_done += size
        self.bytes_read += size
        self._slice_bytes += size
        self._slice_steps += 1
        if self._slice_bytes < _SLICE_BYTES and self._slice_steps < _SLICE_STEPS:
            return
        served = self._host.served
        busy, self._served_before = served != self._served_before, served
        factor = _SLOW_SLEEP_FACTOR if self._slow else _SLEEP_FACTOR if busy else 0
        await self._clock.sleep(factor * (self._clock.monotonic() - self._slice_began))
        self._slice_began = self._clock.monotonic()
        self._slice_bytes = self._slice_steps = 0


def _name(segment: SegmentStore) -> str:
    return f"{segment.id} of volume {segment.volume}"
