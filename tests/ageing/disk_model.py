"""Adds clients, a page cache and a saturated disk to the model of a segment, and so predicts the throughput.

It describes one of six equal nodes on three machines, as in bench/cloud/. A node serves the reads of a sixth of the
pages, and compacts all of them. Its cache is an LRU, whose hit ratios follow from Che's approximation.

`_CACHE_BYTES`, `_READ_SHARE_OF_DELTA` and `_WRITES` are fitted to one run of TPC-B, and the reads of the range scans to
one run of those. `_COUNTED_SHARE` and `latency_s` are estimates. Requests queue only while the disks, and
not the cores, limit the throughput.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from math import expm1
from typing import Final, NamedTuple

from runtime.system.disk_load import DiskUse
from storage_node.layers.coverage import LayerInfo, size_of
from storage_node.layers.layer_file import PAGES_FORMAT
from storage_node.store.disk_share import BACKGROUND_SHARE, REQUEST_BYTES
from tests.ageing.segment_model import (
    CELL_BYTES,
    CELL_PAGES,
    DELTA_BYTES,
    PAGE_BYTES,
    TPC_B,
    SegmentModel,
    Step,
    Window,
    Workload,
    cells_of,
    core_share,
    load,
    updates,
)
from volume.disk_state import Saturation
from volume.limits import KIB, MIB, READ_PAGES_MAX
from volume.quorum import COPIES, COPIES_PER_ZONE
from volume_client.reading.homes import STRIPE_PAGES

REQUESTS_PER_S: Final = 500
_BYTES_PER_S: Final = 45e6
"""What clients leave of a disk's 60 MB."""

_LOAD_BYTES: Final = READ_PAGES_MAX * PAGE_BYTES
"""A step waits once for this much of its inputs (storage_node/compaction/layer_scan.py)."""

_MISS_BYTES: Final = 64 * KIB
_CACHE_BYTES: Final = 84 * MIB
_READ_SHARE_OF_DELTA: Final = 0.14
"""The rest is the engine's log, and pages that are not read again."""

_COUNTED_SHARE: Final = 0.7
"""A node notices this share of its reads of deltas (native/storage/view_search.c)."""

_WRITES: Final = 0.75
"""The requests of all disks for the commit of one transaction."""

_CORES: Final = 2
_CPU_TPS: Final = 730
"""All nodes share the cores, which run this many transactions if nothing else runs."""

SUSTAINED_BYTES: Final = 24 * MIB
PER_DELTA: Final = 9000
"""The size of a delta under sustained load, and the transactions that fill it."""

_LOG: Final = cells_of(256 * MIB)
TABLE: Final = range(len(_LOG), len(_LOG) + len(TPC_B.cells))
"""As `load` fills it."""


class Clients(NamedTuple):
    """What transactions write, and what they read. A read needs `pages` adjacent pages."""

    workload: Workload
    pages: float = 1.8
    reads: Sequence[tuple[range, float]] = ((TABLE, 1.0),)
    """Ranges of cells, each with the number of reads that a transaction makes there."""


def _appends(number: int, _: object) -> range:
    count = SUSTAINED_BYTES // CELL_BYTES // 2
    return range(TABLE.stop + number * count, TABLE.stop + (number + 1) * count)


_HOT, _COLD = TABLE[: len(TABLE) // 10], TABLE[len(TABLE) // 10 :]

CLIENTS: Final = {
    "uniform updates": Clients(updates(TABLE, 0, size=SUSTAINED_BYTES)),
    "skewed updates": Clients(
        updates(TABLE, 0, [*_HOT] * 81 + [*_COLD], SUSTAINED_BYTES), reads=((_HOT, 0.9), (_COLD, 0.1))
    ),
    "appends": Clients(Workload(TABLE, 0, _appends, delta_bytes=SUSTAINED_BYTES)),
    "range scans": Clients(updates(TABLE, 0, size=SUSTAINED_BYTES), pages=8, reads=((TABLE, 6.0),)),
}


class Part(NamedTuple):
    """The pages of one layer in one range of cells, as far as this node serves them."""

    reads: float
    """For each transaction, by all nodes, cached or not."""
    size_bytes: float
    chunks: float
    """A miss loads one of these."""
    age_s: float
    is_delta: bool


def part_of(cells: int, share: float, reads: float, age_s: float, *, is_delta: bool) -> Part:
    """Describe a layer that has this share of some cells. A miss loads pages of only one stripe."""
    size = cells * share * CELL_BYTES / COPIES * (_READ_SHARE_OF_DELTA if is_delta else 1)
    stripes = cells * CELL_PAGES / STRIPE_PAGES / COPIES
    return Part(reads, size, max(stripes, size / _MISS_BYTES), age_s, is_delta)


def touched(share: float, pages: float) -> float:
    """Return the probability that a layer with this share of all pages has one of some pages."""
    return 1 - (1 - share) ** pages


class Cache:
    """The page cache of one node."""

    def __init__(self) -> None:
        self._kept_s = 30.0
        """An unused chunk stays for this long. Each call adjusts that towards a full cache."""

    def misses(self, parts: Sequence[Part], tps: float) -> list[float]:
        """Return the disk reads of each part for one transaction."""
        for _ in range(2):
            hits = [
                -expm1(-tps * it.reads / COPIES / it.chunks * min(it.age_s, self._kept_s)) for it in parts
            ]
            used = sum(hit * it.size_bytes for hit, it in zip(hits, parts, strict=True))
            self._kept_s = min(3600.0, self._kept_s * min(2.0, _CACHE_BYTES / max(1.0, used)))
        return [(1 - hit) * it.reads for hit, it in zip(hits, parts, strict=True)]


def tps_with(reads: float, requests_per_s: float, core_share: float, cpu_tps: float = _CPU_TPS) -> float:
    """Return the throughput while compaction takes these requests and this share of a core on each node."""
    of_disks = COPIES * (REQUESTS_PER_S / COPIES_PER_ZONE - requests_per_s) / (reads + _WRITES)
    return max(10.0, min(of_disks, cpu_tps * (1 - COPIES * core_share / _CORES)))


class Sample(NamedTuple):
    """The time in which one delta fills."""

    at_s: float
    seconds: float
    reads: float
    """Of all disks for one transaction, with those of compaction."""
    backlog: int


@dataclass
class DiskModel(SegmentModel):
    """A segment that clients use after its load."""

    workload: Workload = field(default=load(len(TABLE) * CELL_BYTES, delta_s=0.5))
    window: Window = field(default=Window(deltas=300))
    clients: Clients = CLIENTS["uniform updates"]
    cpu_tps: float = _CPU_TPS
    latency_s: float = 0.02
    """Of a saturated disk, with the waits for a core."""

    def __post_init__(self) -> None:
        self.samples: list[Sample] = []
        self._born_s: dict[str, float] = {}
        self._cells: dict[str, list[set[int]]] = {}
        self._cache, self._tps = Cache(), self.cpu_tps
        self._saturation = Saturation()
        self._read_bytes = self._moved_bytes = 0.0
        """What compaction has read during this sample, and read or written."""
        super().__post_init__()
        self.run(deltas=-(-len(TABLE) // (DELTA_BYTES // CELL_BYTES // 2)))
        self.workload, self.now_s, self.totals = (
            self.clients.workload,
            0.0,
            replace(self.totals, delta_bytes=0),
        )
        self._born_s = dict.fromkeys(self._born_s, -60.0)

    def mean(self, from_s: float, to_s: float) -> tuple[float, float]:
        """Return the transactions per second, and the disk reads for each."""
        samples = [it for it in self.samples if from_s <= it.at_s < to_s]
        tps = len(samples) * PER_DELTA / sum(it.seconds for it in samples)
        return tps, sum(it.reads for it in samples) / len(samples)

    def _delta_s(self) -> float:
        if self.workload.is_bulk:
            return self.workload.delta_s
        parts, count = self._parts(), PER_DELTA
        misses = self._cache.misses(parts, self._tps)
        moved_per_s = self._moved_bytes / (count / self._tps)
        core = moved_per_s / self.machine.bytes_per_s
        self._tps = tps_with(sum(misses), moved_per_s / REQUEST_BYTES, core, self.cpu_tps)
        state = self._saturation.observe(self.now_s, has_queue=self._tps < tps_with(0, 0, core, self.cpu_tps))
        self._node.host.disk.load = DiskUse(state, REQUESTS_PER_S, self.latency_s)
        reads = sum(misses) + COPIES * self._read_bytes / REQUEST_BYTES / count
        self.samples.append(Sample(self.now_s, count / self._tps, reads, self.layers.backlog.deltas))
        self._read_bytes = self._moved_bytes = 0.0
        extra = sum(miss for miss, it in zip(misses[2:], parts[2:], strict=True) if it.is_delta)
        self.segment.planner.extra_reads += round(_COUNTED_SHARE * extra * count / COPIES)
        self.segment.planner.count_lookups(round(count * self.clients.pages * len(self.seen_at()) / COPIES))
        return count / self._tps

    def monotonic(self) -> float:
        if self.samples:
            self._node.host.batches += 1  # so that the disk counts as contended
        return self.now_s

    def _parts(self) -> list[Part]:
        """A read needs each delta that has one of its pages, down to the newest whole version of the page."""
        parts, seen = [], self.seen_at()
        self._cells = {info.name: self._cells.get(info.name) or self._cells_in(info) for info in seen}
        for number, (cells, weight) in enumerate(self.clients.reads):
            found = set[int]()
            for info in seen:
                if not (own := self._cells[info.name][number]):
                    continue
                needed, age_s = len(own - found) if found else len(own), self.now_s - self._born_s[info.name]
                if self.content(info).format == PAGES_FORMAT:
                    reads = weight * touched(needed / len(cells), self.clients.pages)
                    parts.append(part_of(len(cells), len(own) / len(cells), reads, age_s, is_delta=True))
                    continue
                found |= own
                if info.kind == "delta":  # of the load, so its pages are adjacent
                    parts.append(part_of(len(own), 1, weight * needed / len(cells), age_s, is_delta=False))
                else:
                    reads = weight * touched(needed / len(cells), self.clients.pages)
                    parts.append(part_of(len(cells), len(own) / len(cells), reads, age_s, is_delta=False))
        return parts

    def _cells_in(self, info: LayerInfo) -> list[set[int]]:
        return [{it for it in self.content(info).cells if it in cells} for cells, _ in self.clients.reads]

    def _insert(self, info: LayerInfo, content) -> None:
        super()._insert(info, content)
        self._born_s[info.name] = self.now_s

    def _input_bytes(self, step: Step) -> int:
        """Scattered pages make a step read all of the older layers that they span."""
        first, last = step.content.first_page, step.content.last_page
        older = (it for it in self.seen_at(step.plan.lsn_from) if step.plan.kind == "images")
        spanned = (
            it for it in older if first <= self.content(it).last_page and self.content(it).first_page <= last
        )
        return size_of(step.plan.inputs) + size_of(spanned)

    def _progress(self, step: Step) -> float:
        """A step waits for its reads and syncs, and sleeps for its shares of a core and of a saturated disk."""
        share, read = self._share(), self._input_bytes(step)
        moved = read + step.image.size_bytes
        core_s = moved / self.machine.bytes_per_s / core_share(share, pages_read=64)
        disk_s = moved / _BYTES_PER_S
        if self.segment.disk.use().is_saturated:
            disk_s += read / _LOAD_BYTES * self.latency_s
            disk_s += moved / REQUEST_BYTES / (max(BACKGROUND_SHARE, share) * REQUESTS_PER_S)
        return 1 / max(disk_s + core_s, COPIES_PER_ZONE * moved / _BYTES_PER_S)

    def _on_progress(self, step: Step, part: float) -> None:
        self._read_bytes += (read := part * self._input_bytes(step))
        self._moved_bytes += read + part * step.image.size_bytes
