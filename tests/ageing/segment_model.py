"""Ages one segment in virtual time, with the real layer map, planner, retention and pace of compaction.

Layers have no files. A stand-in knows its size and its *cells*, each of which represents CELL_PAGES pages, so unions and
overlaps are exact. Every delta takes one LSN.

A `Workload` says which cells each delta changes, a `Machine` how fast a step runs, and a `Window` what the control
plane retains. disk_model.py adds reads, a cache and a disk.
"""

import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from math import inf
from types import SimpleNamespace
from typing import Any, Final, cast

from storage_node.compaction import constants, policy
from storage_node.compaction.planning import Plan
from storage_node.layers.coverage import NEWEST, LayerInfo, size_of
from storage_node.layers.layer_file import BLOCKS_FORMAT, LOG_FORMAT, PAGES_FORMAT
from storage_node.node import StorageNode
from storage_node.store.segment_store import SegmentStore
from tests.simulation.sim_disk import SimDisk
from volume.ids import LSN_ZERO, GroupId, Lsn, SegmentId, VolumeId
from volume.limits import MIB
from volume.page_block import BLOCK_PAGES
from volume.quorum_set import Member, QuorumSet
from volume_client.writing import bulk_pace

HOUR_S: Final = 3600
DAY_S: Final = 24 * HOUR_S

CELL_PAGES: Final = 128
"""As many as one index block of a delta lists."""

PAGE_BYTES: Final = 2400
CELL_BYTES: Final = CELL_PAGES * PAGE_BYTES
DELTA_BYTES: Final = 16 * MIB

ZSTD_RATIOS: Final = {"delta": 0.36, "image": 0.57}
"""Both are measured with TPC-B (bench/README.md)."""

MEMBERSHIP: Final = QuorumSet(1, tuple(Member(at, it, it, f"az{at // 2}") for at, it in enumerate("nbcdef")))


@dataclass(frozen=True)
class Workload:
    """A database that has one image of `cells`, and then flushes a delta every `delta_s`."""

    cells: Sequence[int]
    delta_s: float
    changes: Callable[[int, random.Random], Iterable[int]]
    """Returns the cells that the delta with this number changes."""
    is_bulk: bool = False
    delta_bytes: int = DELTA_BYTES


def cells_of(size_bytes: int) -> range:
    return range(size_bytes // CELL_BYTES)


def updates(
    cells: Sequence[int], delta_s: float, among: Sequence[int] = (), size: int = DELTA_BYTES
) -> Workload:
    """Each delta changes 9,000 random pages for each 16 MiB, of all cells or `among` some."""
    count = 9000 * size // DELTA_BYTES // CELL_PAGES
    return Workload(cells, delta_s, lambda _, rng: rng.choices(among or cells, k=count), delta_bytes=size)


def load(table_bytes: int, delta_s: float) -> Workload:
    """Half of each delta reuses the engine's log files. The other half fills a table, and then rewrites it."""
    log, table, half = cells_of(256 * MIB), cells_of(table_bytes), DELTA_BYTES // CELL_BYTES // 2

    def changes(number: int, _: random.Random) -> Iterable[int]:
        for at in range(number * half, (number + 1) * half):
            yield from (at % len(log), len(log) + at % len(table))

    return Workload(cells_of(8 * MIB), delta_s, changes, is_bulk=True)


TPC_B: Final = updates(cells_of(450_000 * PAGE_BYTES), delta_s=10)
"""As measured at 590 transactions a second, on 1.6 GB of tables."""


def core_share(share: float, pages_read: int) -> float:
    """Return the share of a core that compaction uses under load, if the policy grants it at least `share`."""
    sleep_s = policy.sleep_after(constants.SLICE_S, share, log_came=True, pages_read=pages_read)
    return constants.SLICE_S / (constants.SLICE_S + sleep_s)


@dataclass(frozen=True)
class Machine:
    """With a whole core, compaction reads and writes `bytes_per_s` in sum."""

    bytes_per_s: float = 200 * MIB

    def progress(self, step: Plan, image: LayerInfo, share: float) -> float:
        """Return the part of the step that one second completes."""
        return core_share(share, pages_read=0) * self.bytes_per_s / size_of([*step.inputs, image])


BUSY_CORES: Final = Machine(20 * MIB)


@dataclass(frozen=True)
class Window:
    """The history that the control plane retains: the least of these limits."""

    seconds: float = inf
    deltas: int = 2000
    size_bytes: float = inf


@dataclass
class Totals:
    """What a run has done, and the worst states that it has passed through."""

    delta_bytes: int = 0
    image_bytes: int = 0
    delayed_s: float = 0.0
    """For this long, the writer has waited for compaction."""
    layers_max: int = 0
    stored_bytes_max: int = 0
    """With the unfinished image."""
    state_ratio_max: float = 0.0
    """The size of the current state, to that of the live pages."""
    searched_max: int = 0
    """The layers that a read of the newest LSN searches."""


class StandIn:
    """What the planner asks of a LayerReader."""

    def __init__(self, cells: Iterable[int], format: int, number: int) -> None:
        self.cells = sorted(set(cells))
        self.format = format
        self.file = SimpleNamespace(number=number)
        self.page_count = len(self.cells) * CELL_PAGES
        self.first_page, self.last_page = self.cells[0] * CELL_PAGES, (self.cells[-1] + 1) * CELL_PAGES - 1

    @property
    def index_starts(self) -> list[int]:
        cells_per_block = BLOCK_PAGES if self.format == BLOCKS_FORMAT else 1
        return [cell * CELL_PAGES for cell in self.cells[::cells_per_block]]

    def close(self) -> None:
        pass


@dataclass
class Step:
    """An unfinished image, or the compression of the layers that one has replaced."""

    plan: Plan
    image: LayerInfo
    content: StandIn
    done: float = 0.0


def _compressed(info: LayerInfo) -> LayerInfo:
    return replace(info, size_bytes=int(ZSTD_RATIOS[info.kind] * info.size_bytes))


@dataclass
class SegmentModel:
    """A segment on a node of its own, and the clock of that node."""

    workload: Workload
    window: Window = Window()
    machine: Machine = Machine()
    totals: Totals = field(default_factory=Totals)

    def __post_init__(self) -> None:
        self.now_s = 0.0
        self.live = set(self.workload.cells)
        self._rng, self._numbers = random.Random(1), count(1)
        self._step: Step | None = None
        self._flushed_s = deque[float]()
        """The times of the deltas in the window."""
        disk, none = SimDisk(self._rng, capacity_bytes=1 << 50), cast(Any, None)
        self._node = StorageNode("n", "az1", disk, none, cast(Any, self), self._rng)
        self.segment = SegmentStore(disk, "n", VolumeId(1), SegmentId(GroupId(0), 0), MEMBERSHIP)
        self._node.host.add(self.segment)
        self.segment.retention.set_window(LSN_ZERO)
        self.layers = self.segment.layers
        self._insert(*self._layer("image", LSN_ZERO, Lsn(1), self.live))

    def monotonic(self) -> float:
        return self.now_s

    def run(self, seconds: float = inf, deltas: float = inf) -> "SegmentModel":
        """Run the workload for this long, or for this many deltas."""
        until_s, until_lsn = self.now_s + seconds, self.layers.complete_lsn + deltas
        while self.now_s < until_s and self.layers.complete_lsn < until_lsn:
            self._compact(self._delta_s() + self._writer_delay_s())
            self._flush()
            self._move_window()
            self._observe()
        return self

    def set_budget(self, size_bytes: int) -> "SegmentModel":
        self.window = Window(size_bytes=size_bytes)
        self._node.compactor.backlogs.waiting_bytes_max = size_bytes // 2
        return self

    def rest(self, seconds: float = DAY_S) -> "SegmentModel":
        """Let time pass without writes."""
        for _ in range(100):
            self._compact(seconds / 100)
            self._move_window()
        return self

    def seen_at(self, lsn: int = NEWEST) -> Sequence[LayerInfo]:
        return self.layers.seen_at(Lsn(lsn), self.segment.chain.timeline)

    def content(self, info: LayerInfo) -> StandIn:
        return cast(StandIn, self.layers.reader(info.name))

    @property
    def live_bytes(self) -> int:
        return len(self.live) * CELL_BYTES

    def _layer(
        self, kind: str, lsn_from: Lsn, lsn_to: Lsn, cells: Iterable[int]
    ) -> tuple[LayerInfo, StandIn]:
        format = BLOCKS_FORMAT if kind == "image" else LOG_FORMAT if self.workload.is_bulk else PAGES_FORMAT
        content = StandIn(cells, format, next(self._numbers))
        size = content.page_count * PAGE_BYTES if kind == "image" else self.workload.delta_bytes
        name = self.layers.folder.new_name(kind, lsn_from, lsn_to)
        return LayerInfo(name, kind, lsn_from, lsn_to, content.page_count, size), content

    def _insert(self, info: LayerInfo, content: StandIn) -> None:
        self.layers.insert({info: cast(Any, content)})

    def _flush(self) -> None:
        start = self.layers.complete_lsn
        end = Lsn(start + 1)
        info, content = self._layer("delta", start, end, self.workload.changes(start - 1, self._rng))
        self._insert(info, content)
        self.live.update(content.cells)
        self.totals.delta_bytes += info.size_bytes
        self.segment.on_writer_message(self.segment.chain.timeline.epoch, end, end)
        self._node.flusher.on_start()  # which counts as a flush
        self._flushed_s.append(self.now_s)

    def _delta_s(self) -> float:
        return self.workload.delta_s

    def _progress(self, step: Step) -> float:
        return self.machine.progress(step.plan, step.image, self._share())

    def _share(self) -> float:
        self._node.compactor._survey()
        return self._node.compactor._share()

    def _writer_delay_s(self) -> float:
        """The writer waits before each batch of 1 MiB."""
        level = policy.throttle_level(self._node.compactor.backlogs.urgency(self.segment))
        delay_s = (
            self.workload.delta_bytes
            // MIB
            * min(level * bulk_pace._DELAY_S_PER_LEVEL, bulk_pace._DELAY_S_MAX)
        )
        self.totals.delayed_s += delay_s
        return delay_s

    def _move_window(self) -> None:
        times, retention = self._flushed_s, self.segment.retention
        while times and (len(times) > self.window.deltas or times[0] < self.now_s - self.window.seconds):
            times.popleft()
            retention.set_window(max(retention.window_from, Lsn(self.layers.complete_lsn - len(times))))
        if self.window.size_bytes < self.layers.history_bytes(self.segment.chain.timeline):
            self._shorten()

    def _shorten(self) -> None:
        """Move the window from image to image, until the history fits."""
        for end in sorted(info.lsn_to for info in self.layers.layers if info.kind == "image"):
            if self.window.size_bytes < self.layers.history_bytes(self.segment.chain.timeline):
                self.segment.retention.set_window(max(self.segment.retention.window_from, end))
                self._next_image()

    def _compact(self, seconds: float) -> None:
        while seconds > 0 and (step := self._step or self._begin_step()):
            speed = self._progress(step)
            if step.plan.kind == "compression" and self._node.compactor._needs_image_first():
                self._finish(step)
                continue
            needed_s = (1 - step.done) / speed
            step.done += seconds * speed
            self._on_progress(step, min(seconds, needed_s) * speed)
            self.now_s += min(seconds, needed_s)
            if (seconds := seconds - needed_s) >= 0:
                self._finish(step)
        self.now_s += max(0.0, seconds)

    def _on_progress(self, step: Step, part: float) -> None:
        pass

    def _finish(self, step: Step) -> None:
        self._step = None
        if step.plan.kind == "compression":
            done = step.plan.inputs[: int(step.done * len(step.plan.inputs))]
            for info in filter(lambda it: self.layers.holds([it]), done):
                self.layers.exchange(info, {_compressed(info): cast(Any, self.content(info))})
            return
        self._insert(step.image, step.content)
        self.totals.image_bytes += step.image.size_bytes
        self.segment.planner.on_image()
        self._next_image()
        kept = tuple(it for it in step.plan.inputs if self.layers.holds([it]))
        if kept and not self._node.compactor.backlogs.has_little_history():
            output = replace(step.image, size_bytes=size_of(map(_compressed, kept)))
            self._step = Step(Plan("compression", kept), output, step.content)

    def _begin_step(self) -> Step | None:
        if plan := self._next_image():
            cells = set[int]().union(*(self.content(info).cells for info in plan.inputs))
            self._step = Step(plan, *self._layer("image", plan.lsn_from, plan.lsn_to, cells))
        return self._step

    def _next_image(self) -> Plan | None:
        """Drop what is unneeded, which takes no time, and return the step that is due then."""
        while (plan := self._node.compactor._due(self.segment)) and plan.kind == "drop":
            self.layers.collect(names := [info.name for info in plan.inputs], plan.lsn_to, plan.points)
            self.layers.folder.retire(names)
        return plan

    def _observe(self) -> None:
        totals, seen, step = self.totals, self.seen_at(), self._step
        unfinished = int(step.done * step.image.size_bytes) if step and step.plan.kind != "compression" else 0
        totals.layers_max = max(totals.layers_max, len(self.layers.layers))
        totals.stored_bytes_max = max(totals.stored_bytes_max, self.layers.size_bytes + unfinished)
        totals.state_ratio_max = max(totals.state_ratio_max, size_of(seen) / self.live_bytes)
        totals.searched_max = max(totals.searched_max, len(seen))
