"""The backup of a database that has committed without a pause for many days, with stand-ins for the bytes.

The real rules decide hour by hour which base backups are taken and kept, and which log chunks are merged. The
objects that remain then fill an object store, on which the real pruning and restore planning run in virtual time.
"""

import asyncio
import sys
from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final

import backup
from backup.chunks import encode_chunk
from backup.contents import (
    PART_BYTES,
    BackupIndex,
    BackupLayer,
    BaseBackup,
    BaseBackupEntry,
    ClusterProperties,
    LogPosition,
    Span,
)
from backup.envelope import wrap
from backup.merging import runs_to_merge
from backup.restore_plan import plan_restore
from backup.retention import trimmed
from backup.store import BackupStore
from control_plane.backup.log_chain import BackupContext
from control_plane.backup.pruning import Pruner
from control_plane.backup.uploader import Uploader
from control_plane.state.clock_history import ClockHistory
from control_plane.state.models.core import Backup
from control_plane.state.volumes.backups import BackupSchedule
from tests.simulation.sim_clock import SimClock
from volume.errors import ObjectExists, ObjectMissing
from volume.limits import MIB
from volume.timeline import EMPTY_TIMELINE

BUSY: Final = 4 * MIB
"""The size of a log chunk at about 600 transactions of TPC-B a second."""
MODERATE: Final = 700 * 1024
LIGHT: Final = 128 * 1024
"""About the largest chunks that are merged, which makes the index largest."""

PACE: Final = BackupSchedule()
CHUNKS_PER_HOUR: Final = round(3600 / PACE.round_s)
_LSNS_PER_CHUNK: Final = 40_000
_DELTAS_PER_BASE: Final = 57
_IMAGES_PER_BASE: Final = 21
_PAGE_NAMES: Final = 1000
_PRODUCT: Final = str(Path(backup.__file__).parent)


class StandInStore:
    """An object store that counts its requests. It generates the content of its stand-ins when they are read."""

    url = "/aged"

    def __init__(self, content_of: Callable[[str], bytes]) -> None:
        self.stored: dict[str, int] = {}
        """The sizes of all objects."""
        self.counts = Counter[str]()
        self._content_of = content_of
        self._written: dict[str, bytes] = {}
        self._names: list[str] = []

    def add_stand_ins(self, sizes: dict[str, int]) -> None:
        self.stored |= sizes
        self._names = sorted(self.stored)

    async def _request(self, kind: str, size_bytes: int = 0) -> None:
        self.counts.update({kind: 1, "requests": 1, "bytes": size_bytes})
        await asyncio.sleep(0)

    async def put(self, name, data, *, replace=False):
        await self._request("puts", len(data))
        if name not in self.stored:
            insort(self._names, name)
        elif not replace:
            raise ObjectExists(name)
        self.stored[name], self._written[name] = len(data), data

    async def get(self, name, offset=0, size=None):
        if name not in self.stored:
            await self._request("gets")
            raise ObjectMissing(name)
        data = (self._written.get(name) or self._content_of(name))[offset:][:size]
        await self._request("gets", len(data))
        return data

    async def listing(self, folder="", after=""):
        prefix = folder and f"{folder}/"
        after = max(after, prefix)
        while True:
            await self._request("listings")
            at = bisect_right(self._names, after)
            names = [each for each in self._names[at : at + _PAGE_NAMES] if each.startswith(prefix)]
            yield {name: self.stored[name] for name in names if name in self.stored}
            if len(names) < _PAGE_NAMES:
                return
            after = names[-1]

    async def delete(self, names):
        await self._request("deletes")
        for name in names:
            self.stored.pop(name, None)


class AgedBackup:
    """A backup whose retention period of `days` is full. Log chunk n ends with the only commit of round n + 1."""

    def __init__(self, days: float, chunk_bytes: int) -> None:
        self.store = StandInStore(self._content_of)
        self.archive = BackupStore(self.store)
        self.chunks = 0
        self.bases_taken = 0
        self._chunk_bytes = chunk_bytes
        self._keep_s = round(days * 86_400)
        self._clock = clock = SimClock()
        self._start_us = round(1e6 * clock.now())
        self._last_base = 0
        context = BackupContext(None, None, None, clock, PACE, None, lambda: ClockHistory(clock.now()))
        self.uploader = Uploader(Backup("main", "id", keep_s=self._keep_s), self.archive, context)
        self.prune = Pruner(self.uploader, context).prune

    async def fill(self) -> None:
        first = Span(1, 1, self._start_us - 1, self.position(0), ClusterProperties(1), (self._entry(0),))
        index = BackupIndex("id", "main", spans=(first,))
        for _ in range(self._keep_s // 3600 + 2):
            index = trimmed(_with_bases(await self._commit_for_an_hour(), index), *self._retention())
            index = index.with_span(self._merged(index.spans[0]))
        await self.archive.claim("id", "main")
        await self.archive.change("id", lambda _: index)
        self.store.add_stand_ins(self.objects_of(index))

    async def upload_for_an_hour(self) -> None:
        first, bases = self.chunks, await self._commit_for_an_hour()
        index = await self.archive.change("id", partial(_with_bases, bases))
        self.store.add_stand_ins(self._chunk_sizes(index.spans[0], first) | self._base_sizes(bases))

    def objects_of(self, index: BackupIndex) -> dict[str, int]:
        """Return the sizes of the objects that the index needs."""
        (span,) = index.spans
        sizes = self._base_sizes(span.bases)
        edges = [span.bases[0].lsn, *(lsn for each in span.joined for lsn in each), _lsn(self.chunks)]
        for at, (low, high) in enumerate(pairwise(edges)):
            if at % 2:
                sizes[span.joined_name(low, high)] = (_number(high) - _number(low)) * self._chunk_bytes
            else:
                sizes |= self._chunk_sizes(span, _number(low), _number(high))
        return sizes

    def position(self, chunks: int) -> LogPosition:
        time_us = self._start_us + round(1e6 * PACE.round_s) * chunks
        return LogPosition(_lsn(chunks), time_us, EMPTY_TIMELINE, (_lsn(chunks),))

    async def plan_restore(self, chunks: int) -> None:
        """Plan a restore to the end of that many chunks, and check its restore point."""
        index, wanted = await self.archive.index(), self.position(chunks)
        restore_plan = await plan_restore(self.archive, index, wanted.time_us, round(1e6 * self._clock.now()))
        # The stand-in for a merged chunk has only its last commit.
        merged = (low for low, high in index.spans[0].joined if low < wanted.lsn < high)
        assert restore_plan.mark == self.position(_number(next(merged, wanted.lsn)))

    async def plan_longest_restore(self) -> None:
        """Plan a restore to the last commit before an early base backup."""
        await self.plan_restore(_number((await self.archive.index()).spans[0].bases[2].lsn) - 1)

    async def _commit_for_an_hour(self) -> list[BaseBackupEntry]:
        """Let an hour pass, and return the base backups that the uploader takes in it."""
        await asyncio.sleep(3600)
        bases = []
        for _ in range(CHUNKS_PER_HOUR):
            self.chunks += 1
            count = self.chunks - self._last_base
            if PACE.wants_base(count * self._chunk_bytes, count, self._chunk_bytes, count * PACE.round_s):
                self._last_base = self.chunks
                bases.append(self._entry(self.chunks))
        self.bases_taken += len(bases)
        return bases

    def _retention(self) -> tuple[float, float, float]:
        return self._clock.now(), self._keep_s, PACE.prune_s

    def _merged(self, span: Span) -> Span:
        first = max([self.chunks - 3 * CHUNKS_PER_HOUR, 0, *(_number(end) for _, end in span.joined[-1:])])
        before_us = 1e6 * (self._clock.now() - PACE.prune_s)
        bases = [each.lsn for each in span.bases if each.lsn >= _lsn(first) and each.time_us <= before_us]
        runs = runs_to_merge(bases, {_lsn(each): self._chunk_bytes for each in range(first, self.chunks)})
        return replace(span, joined=(*span.joined, *((each[0], each[-1]) for each in runs)))

    def _chunk_sizes(self, span: Span, first: int, end: int | None = None) -> dict[str, int]:
        lsns = range(_lsn(first), _lsn(self.chunks if end is None else end), _LSNS_PER_CHUNK)
        folder = span.folder
        return {f"{folder}/{lsn:016x}": self._chunk_bytes for lsn in lsns}

    def _base_sizes(self, bases) -> dict[str, int]:
        layers = {it.name: it for each in bases for it in self._layers(_number(each.lsn))}.values()
        parts = {part: PART_BYTES for layer in layers for part in layer.parts}
        return parts | {each.name: 50_000 for each in bases}

    def _entry(self, chunks: int) -> BaseBackupEntry:
        mark = self.position(chunks)
        return BaseBackupEntry(f"bases/0/1-{mark.lsn:016x}-00000000", mark.lsn, mark.time_us)

    def _layers(self, chunks: int) -> list[BackupLayer]:
        """Each 16 MiB of log are a delta, and each hour has new images in proportion to its log."""
        step = max(1, PART_BYTES // self._chunk_bytes)
        ends = range(chunks // step * step, 0, -step)[:_DELTAS_PER_BASE]
        hour = chunks // CHUNKS_PER_HOUR * CHUNKS_PER_HOUR
        deltas = [_layer("delta", _lsn(end - step), _lsn(end), PART_BYTES, 0) for end in ends]
        size = 64 * self._chunk_bytes
        return deltas + [_layer("image", 0, _lsn(hour), size, crc) for crc in range(_IMAGES_PER_BASE)]

    def _content_of(self, name: str) -> bytes:
        kind, folder, last = name.split("/")
        if kind == "bases":
            chunks = _number(int(last.split("-")[1], 16))
            return wrap(BaseBackup(self.position(chunks), (tuple(self._layers(chunks)),)))
        after = int(last, 16)
        end = int(folder.split("-")[1], 16) if kind == "joined" else after + _LSNS_PER_CHUNK
        return encode_chunk(after, self.position(_number(end)), end, [b""])


def _lsn(chunks: int) -> int:
    return 10**9 + chunks * _LSNS_PER_CHUNK


def _number(lsn: int) -> int:
    return (lsn - _lsn(0)) // _LSNS_PER_CHUNK


def _layer(kind: str, lsn_from: int, lsn_to: int, size_bytes: int, crc: int) -> BackupLayer:
    return BackupLayer(kind, lsn_from, lsn_to, 1, size_bytes, crc, lsn_to, 1, 0, bytes(32), bytes(300))


def _with_bases(bases: list[BaseBackupEntry], index: BackupIndex) -> BackupIndex:
    return index.with_span(replace(index.spans[0], bases=(*index.spans[0].bases, *bases)))


@dataclass(frozen=True)
class Cost:
    """The cost of one operation, in a meter's unit: in total, and in the longest iteration of the event loop."""

    total: float
    longest_step: float
    counts: Counter[str]
    """The store's requests and bytes."""


async def cost_of(work: Awaitable[object], store: StandInStore, meter: Callable[[], float]) -> Cost:
    store.counts = Counter()
    task, longest = asyncio.ensure_future(work), 0.0
    first = last = meter()
    while not task.done():
        await asyncio.sleep(0)
        before, last = last, meter()
        longest = max(longest, last - before)
    task.result()
    return Cost(last - first, longest, store.counts.copy())


async def lines_of(work: Awaitable[object], store: StandInStore) -> Cost:
    """Measure the work in executed lines of the package `backup`, which is the same on every run."""
    lines, before = 0, sys.gettrace()

    def count(*_):
        nonlocal lines
        lines += 1
        return count

    sys.settrace(lambda frame, *_: count if frame.f_code.co_filename.startswith(_PRODUCT) else None)
    try:
        return await cost_of(work, store, lambda: lines)
    finally:
        sys.settrace(before)
