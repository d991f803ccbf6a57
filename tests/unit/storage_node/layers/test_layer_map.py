"""Pages read from layers equal a naive replay of the log, after any flushes, compactions and truncations."""

import asyncio
import errno
import random
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import cycle

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage_node.compaction import constants
from storage_node.compaction.planning import Exemptions, Plan, plan
from storage_node.layers import coverage, delta_writing
from storage_node.layers.coverage import NEWEST, LayerInfo, RetainedHistory
from storage_node.layers.layer_file import BLOCKS_FORMAT, PAGES_FORMAT
from storage_node.layers.layer_map import LayerMap
from storage_node.segment.page_changes import changes_up_to
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.images import image_of
from tests.unit.storage_node.log_model import GroupLog
from volume.errors import CorruptPage
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.page import ZERO_PAGE
from volume.page_parts import assemble
from volume.redo_record import RedoRecord, encode_record, iter_records

PAGES = range(1, 6)


class LayeredLog:
    """A log with its layers.

    As on a node, records wait in memory and are flushed, and layers are compacted.
    """

    def __init__(self) -> None:
        self.log = GroupLog()
        self.disk = SimDisk(random.Random(1))
        self.map = LayerMap(self.disk, "segments/7-0")
        self.memory: list[RedoRecord] = []
        self.flushed = LSN_ZERO
        self.in_deltas: list[RedoRecord] = []
        self.vdl = LSN_ZERO
        """Avoids the case of test_an_image_that_ends_at_an_annulled_lsn_is_no_loss."""
        self.pins: frozenset[Lsn] = frozenset()
        self.formats = cycle([BLOCKS_FORMAT, BLOCKS_FORMAT, PAGES_FORMAT])
        """Stored histories have images of both formats."""

    def _counts(self, wanted: Plan) -> bool:
        return self.log.timeline.counts(wanted.lsn_to)

    def write(self, page: int, gap: int = 1) -> None:
        self.memory.append(self.log.write(page, gap, cpl=True))

    def empty(self, page: int) -> None:
        self.memory.append(self.log.empty(page, cpl=True))

    async def flush(self) -> None:
        if self.memory:
            last = self.memory[-1].lsn
            await self.map.write_delta(self._by_page(), self.flushed, last, self.log.timeline)
            self.in_deltas += self.memory
            self.flushed, self.memory = last, []

    def truncate(self, back: int) -> None:
        """Annul the last records, none of which was durable."""
        above = [each.lsn for each in self.log.chain if each.lsn > self.vdl]
        if above[-back:]:
            self.log.truncate(above[-back:][0] - 1)
        self.memory = [each for each in self.memory if self.log.timeline.counts(each.lsn)]

    def durable(self, back: int) -> None:
        """Advance the VDL to one of the last records."""
        lsns = [each.lsn for each in self.log.chain]
        if lsns:
            self.vdl = max(self.vdl, lsns[max(0, len(lsns) - 1 - back)])

    def _counted_end(self, info: LayerInfo) -> Lsn:
        return self.map.deltas.counted_end(info, self.log.timeline)

    def pin(self, lsn: int) -> None:
        """Pin this LSN if it is still readable, and release the earlier pins."""
        lsn = Lsn(min(lsn, self.vdl))
        counts = self.log.timeline.counts(lsn) and self.map.retains(lsn)
        self.pins = frozenset([*sorted(self.pins)[-1:], lsn]) if counts else frozenset()

    async def compact(self, floor: int) -> Plan | None:
        """Run one compaction step, for readers at or above the floor."""
        kept = RetainedHistory(Lsn(min(floor, self.vdl)), self.pins)
        wanted = plan(self.map.layers, self._counted_end, self.vdl, kept)
        if wanted is None:
            return None
        assert wanted.kind != "images" or self.log.timeline.counts(wanted.lsn_to)
        if wanted.kind != "drop":
            with image_of(self.map, wanted, self.log.timeline, next(self.formats)) as image:
                await self.map.add(image)
        if wanted.kind == "drop":
            names = [info.name for info in wanted.inputs]
            before = self.map.retained_from
            self.map.collect(names, wanted.lsn_to, wanted.points)
            self.map.folder.retire(names)
            assert self.map.retained_from <= max(before, kept.since)
        assert all(map(self.map.retains, self.pins))
        return wanted

    def read(self, page: int, lsn: int) -> tuple[Lsn, bytes]:
        changes = changes_up_to(self._by_page().get(PageNumber(page), []), Lsn(lsn))
        newer = {PageNumber(page): changes} if changes else {}
        parts = self.map.search([PageNumber(page)], Lsn(lsn), self.log.timeline, newer).parts(
            PageNumber(page)
        )
        return parts.lsn, assemble(PageNumber(page), parts)

    def read_together(self, lsn: int) -> list[tuple[Lsn, bytes]]:
        pages = list(map(PageNumber, PAGES))
        newer = {
            page: some
            for page, records in self._by_page().items()
            if (some := changes_up_to(records, Lsn(lsn)))
        }
        return self.map.search(pages, Lsn(lsn), self.log.timeline, newer).packed().unpack(pages)

    def _by_page(self) -> dict[PageNumber, list[bytes]]:
        found: dict[PageNumber, list[bytes]] = {}
        for record in self.memory:
            found.setdefault(record.page_number, []).append(encode_record(record))
        return found

    def check(self) -> None:
        """Check every page at every LSN that a reader may request."""
        for lsn in (*self.map.kept_points, *range(self.map.retained_from, self.log.lsn + 1)):
            if self.log.timeline.counts(Lsn(lsn)):
                for page, in_blocks in zip(PAGES, self.read_together(lsn), strict=True):
                    found, expected = self.read(page, lsn), self.log.page_at(page, lsn)
                    assert in_blocks == found
                    if expected[1] == ZERO_PAGE:  # layers may have dropped its earlier content
                        found = expected[0], found[1]
                    assert found == expected, f"page {page} at {lsn}"


steps = st.one_of(
    st.tuples(st.just("write"), st.integers(1, 4), st.integers(1, 3)),
    st.tuples(st.just("write"), st.integers(1, 2), st.just(1)),
    st.tuples(st.just("empty"), st.integers(1, 4), st.just(0)),
    st.tuples(st.sampled_from(["flush", "flush", "compact"]), st.integers(0, 60), st.just(0)),
    st.tuples(st.sampled_from(["truncate", "durable"]), st.integers(0, 3), st.just(0)),
    st.tuples(st.just("pin"), st.integers(0, 60), st.just(0)),
)


async def _do(layered: LayeredLog, step: tuple[str, int, int]) -> None:
    match step:
        case ("write", page, gap):
            layered.write(page, gap)
        case ("empty", page, _):
            layered.empty(page)
        case ("flush", _, _):
            await layered.flush()
        case ("compact", floor, _):
            await layered.compact(floor)
        case ("pin", lsn, _):
            layered.pin(lsn)
        case ("truncate", back, _):
            layered.truncate(back)
        case ("durable", back, _):
            layered.durable(back)


def _played(
    played: list[tuple[str, int, int]], verify: Callable[[LayeredLog], object], sparse_deltas: int = 3
) -> None:
    async def main() -> None:
        layered = LayeredLog()
        for step in played:
            await _do(layered, step)
        verify(layered)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(coverage, "SPARSE_DELTAS", sparse_deltas)
        patch.setattr(coverage, "_PARTS_MAX", 1)
        patch.setattr(delta_writing, "_LONG_CHAIN", 3)
        patch.setattr(delta_writing, "_RECORDS_PER_STEP", 2)
        run(main())


@settings(max_examples=75, deadline=None)
@given(st.lists(steps, min_size=15, max_size=60), st.sampled_from([0, 3, 8, 99]))
def test_a_page_at_any_retained_lsn_is_the_naive_replay(
    played: list[tuple[str, int, int]], sparse_deltas: int
) -> None:
    _played(played, LayeredLog.check, sparse_deltas)


def _lsns(layered: LayeredLog) -> range:
    return range(layered.log.lsn + 3)


@settings(max_examples=40, deadline=None)
@given(st.lists(steps, min_size=10, max_size=50))
def test_log_and_ends_agree_with_the_list_of_records(played: list[tuple[str, int, int]]) -> None:
    def verify(layered: LayeredLog) -> None:
        layers, timeline = layered.map, layered.log.timeline
        flushed = layered.in_deltas
        # Annulled records may be gone, together with their layer.
        counted_end = max((each.lsn for each in flushed if timeline.counts(each.lsn)), default=0)
        assert counted_end <= layers.complete_lsn <= max((each.lsn for each in flushed), default=0)
        start = layers.log_start
        for lsn in _lsns(layered):
            if lsn >= start:
                runs = list(layers.deltas.runs_in(layers.log_layers_after(Lsn(lsn))))
                held = [at for run in runs for at in range(run.first, run.last + 1) if at > lsn]
                above = [each.lsn for each in flushed if each.lsn > lsn]
                assert held == [at for at in above if timeline.counts(at) or at in held]
            if lsn >= layers.retained_from:
                counted = (each.lsn for each in flushed if each.lsn <= lsn and timeline.counts(each.lsn))
                assert layers.last_counted(Lsn(lsn), timeline) == max(counted, default=0)

    _played(played, verify)


def test_an_image_that_ends_at_an_annulled_lsn_is_no_loss() -> None:
    async def main() -> None:
        layered = LayeredLog()
        for page in (1, 2, 3):
            layered.write(page)
            await layered.flush()
        layered.durable(0)
        layered.write(4)
        await layered.flush()
        layered.truncate(1)
        layered.write(1)
        layered.durable(0)
        layered.check()
        while await layered.compact(floor=99):
            layered.check()

    run(main())


def test_a_merge_keeps_the_pages_of_deltas_between_its_images() -> None:
    """A fork begins with such layers if its source has removed a small image, and kept the one above it."""

    async def main() -> None:
        layered = LayeredLog()
        for page in (1, 2, 3, 1, 4, 5):
            layered.write(page)
            await layered.flush()
            if len(layered.log.records) not in (1, 4):
                delta = layered.map.layers[0]
                step = Plan("images", (delta,), delta.lsn_from, delta.lsn_to)
                with image_of(layered.map, step, layered.log.timeline) as image:
                    await layered.map.add(image)
        layered.durable(0)
        while await layered.compact(floor=99):
            layered.check()
        assert [info.kind for info in layered.map.layers] == ["image", "delta"]

    run(main())


def test_the_end_of_a_cut_layer_is_found_without_reading_its_older_pages() -> None:
    """After a start, a node does this for each backtrack of each volume."""

    async def main() -> None:
        layered = LayeredLog()
        for page in PAGES:
            layered.write(page)
        await layered.flush()
        (info,) = layered.map.layers
        reader = layered.map.reader(info.name)
        read, blob = [], reader.blob
        reader.blob = lambda entry: read.append(entry.page) or blob(entry)
        timeline = layered.log.timeline.annul(99, info.lsn_to - 1, 1000)
        assert layered.map.deltas.counted_end(info, timeline) == info.lsn_to - 1
        assert layered.map.deltas.last_commit(info, timeline).lsn == info.lsn_to - 1
        assert set(read) == {4, 5}

    run(main())


def test_a_search_for_a_restore_point_reads_its_layer_once() -> None:
    async def main() -> None:
        layered = LayeredLog()
        for page in PAGES:
            layered.write(page)
        await layered.flush()
        (info,) = layered.map.layers
        deltas, lsns = layered.map.deltas, [each.lsn for each in layered.log.records]
        index = await deltas.read_index(info.name)
        layered.map.reader(info.name).blob = None  # any further read fails
        assert await deltas.read_index(info.name) is index and list(index.commit_lsns) == lsns
        timeline = layered.log.timeline.annul(99, lsns[2], 1000)
        around = [index.commits_around(NEWEST, stamp, timeline) for stamp in (0, lsns[1], lsns[4])]
        assert [(last.lsn, following.lsn) for last, following in around] == [
            (0, lsns[0]),
            (lsns[1], lsns[2]),
            (lsns[2], 0),
        ]
        found = [deltas.last_counted(info.name, limit, timeline) for limit in (0, *lsns)]
        assert found == [0, *lsns[:3], lsns[2], lsns[2]]

    run(main())


def test_reads_walk_few_layers_however_long_the_history() -> None:
    async def main() -> None:
        layered = LayeredLog()
        for turn in range(150):
            layered.write(turn % 5 + 1)
            layered.write(turn % 3 + 1)
            await layered.flush()
            layered.durable(0)
            while await layered.compact(floor=layered.vdl):
                pass
            kinds = [info.kind for info in layered.map.layers]
            assert kinds.count("delta") < constants.DELTAS_MAX + 1
            assert kinds.count("image") <= 8
        layered.check()

    run(main())


def test_a_pinned_reader_keeps_what_it_reads() -> None:
    async def main() -> None:
        layered = LayeredLog()
        floor = 5
        for turn in range(40):
            layered.write(turn % 3 + 1)
            await layered.flush()
            layered.durable(0)
            while await layered.compact(floor):
                pass
        assert layered.map.retained_from <= floor
        layered.check()

    run(main())


def _info(kind: str, lsn_from: int, lsn_to: int, size: int = 100) -> LayerInfo:
    return LayerInfo(f"{kind}-{lsn_from}-{lsn_to}", kind, Lsn(lsn_from), Lsn(lsn_to), 1, size)


def _deltas(*ends: int) -> list[LayerInfo]:
    return [_info("delta", start, end) for start, end in zip((0, *ends), ends, strict=False)][::-1]


@pytest.mark.parametrize(
    ("why", "layers", "vdl", "floor", "kind", "inputs"),
    [
        ("nothing of nothing", [], 9, 9, None, 0),
        ("three deltas may stay", _deltas(1, 2, 3), 9, 9, None, 0),
        ("four become an image", _deltas(1, 2, 3, 4), 9, 0, "images", 4),
        ("what is not durable is left out", _deltas(1, 2, 3, 4), 3, 3, None, 0),
        ("covered deltas wait for the readers", [*_deltas(1, 2, 3, 4), _info("image", 0, 4)], 9, 3, None, 0),
        ("and go once nobody reads below", [*_deltas(1, 2, 3, 4), _info("image", 0, 4)], 9, 4, "drop", 4),
        (
            "a delta above the image stays",
            [_info("delta", 4, 6), *_deltas(1, 2), _info("image", 0, 4)],
            9,
            9,
            "drop",
            2,
        ),
        (
            "images of like size become one",
            [_info("image", at, at + 1) for at in (3, 2, 1, 0)],
            9,
            9,
            "merge",
            4,
        ),
        (
            "also while someone reads below",
            [_info("image", at, at + 1) for at in (3, 2, 1, 0)],
            9,
            3,
            "merge",
            4,
        ),
        (
            "who needs those that it was made of",
            [_info("image", 0, 4), *(_info("image", at, at + 1) for at in (2, 1, 0))],
            9,
            3,
            None,
            0,
        ),
        (
            "but not the newest, which says the same",
            [_info("image", 0, 4), _info("image", 3, 4), *(_info("image", at, at + 1) for at in (2, 1, 0))],
            9,
            3,
            "drop",
            1,
        ),
        (
            "a short history keeps its images",
            [_info("image", 0, 4), *_deltas(1, 2, 3, 4), _info("image", 0, 2)],
            9,
            0,
            None,
            0,
        ),
        (
            "unless it is what the oldest read begins with",
            [_info("image", 0, 4), *_deltas(1, 2, 3, 4)[:2], _info("image", 0, 2), *_deltas(1, 2)],
            9,
            3,
            "drop",
            2,
        ),
        (
            "unless deltas are missing there",
            [_info("image", 0, 4), *_deltas(1, 2, 3, 4)[:3], _info("image", 0, 2)],
            9,
            0,
            None,
            0,
        ),
        (
            "a large one is not copied for small ones",
            [*(_info("image", at, at + 1) for at in (3, 2, 1)), _info("image", 0, 1, 1000)],
            9,
            9,
            None,
            0,
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_which_compaction_is_chosen(
    why: str, layers: list[LayerInfo], vdl: int, floor: int, kind: str | None, inputs: int
) -> None:
    wanted = plan(tuple(layers), lambda info: info.lsn_to, Lsn(vdl), RetainedHistory(Lsn(floor)))
    assert (wanted.kind if wanted else None, len(wanted.inputs) if wanted else 0) == (kind, inputs)


def test_layers_that_are_mostly_waste_are_rewritten() -> None:
    def layer(kind: str, lsn_from: int, lsn_to: int, pages: int, emptied: int = 0) -> LayerInfo:
        return replace(_info(kind, lsn_from, lsn_to), page_count=pages, emptied=emptied)

    def wanted(layers: list[LayerInfo], since: int = 9, inherited_end: int = 0) -> tuple[str, int] | None:
        end = Lsn(inherited_end)
        exempt = Exemptions(end, frozenset([end]))
        found = plan(tuple(layers), lambda info: info.lsn_to, Lsn(9), RetainedHistory(Lsn(since)), exempt)
        return (found.kind, len(found.inputs)) if found else None

    image = layer("image", 0, 5, pages=100)
    assert wanted([layer("delta", 5, 6, pages=50, emptied=10), image]) is None
    assert wanted([layer("delta", 5, 6, pages=50, emptied=50), image]) == ("images", 1)
    emptied = layer("image", 5, 6, pages=50, emptied=50)
    assert wanted([emptied, image]) == ("merge", 2)
    assert wanted([emptied, image], since=5) is None, (
        "the disk would hold the rest twice for as long as the window"
    )
    assert wanted([emptied, image], inherited_end=5) is None, "the source may need it still"
    assert wanted([layer("image", 0, 6, pages=50, emptied=50)]) is None, "nothing is older"


def test_emptied_pages_leave_the_disk() -> None:
    async def main() -> None:
        layered = LayeredLog()
        for page in range(1, 61):
            layered.write(page)
            if page % 15 == 0:
                await layered.flush()
        layered.durable(0)
        while await layered.compact(layered.vdl):
            pass
        (image,) = layered.map.layers
        assert image.page_count == 60
        for page in range(1, 60):
            layered.empty(page)
        await layered.flush()
        layered.durable(0)
        while await layered.compact(layered.vdl):
            layered.check()  # the older image still has what the pages held before
        (info,) = layered.map.layers
        assert info.page_count == 2, "the last one, and an empty one, which a layer has at least"
        layered.check()

    run(main())


def test_a_pin_does_not_make_compaction_repeat_a_merge() -> None:
    async def main() -> None:
        layered = LayeredLog()
        for change in (layered.write, layered.empty):
            for page in range(1, 5):
                change(page)
                await layered.flush()
            layered.durable(0)
            await layered.compact(0)
        layered.pin(layered.vdl)
        steps = [await layered.compact(layered.vdl) for _ in range(6)]
        assert [step.kind for step in steps if step].count("merge") == 1
        layered.check()

    run(main())


def _with_one_delta(work: Callable[[LayeredLog], Awaitable[None]]) -> None:
    async def main() -> None:
        layered = LayeredLog()
        layered.write(1)
        layered.write(2)
        await layered.flush()
        await work(layered)

    run(main())


def test_a_page_never_written_is_zeros() -> None:
    async def work(layered: LayeredLog) -> None:
        assert layered.read(5, 2) == (LSN_ZERO, ZERO_PAGE)
        assert layered.read(1, 0) == (LSN_ZERO, ZERO_PAGE)

    _with_one_delta(work)


def test_a_corrupt_page_is_refused_and_the_others_are_served() -> None:
    async def work(layered: LayeredLog) -> None:
        path = f"segments/7-0/{layered.map.layers[0].name}"
        content = bytearray(layered.disk.read_all(path))
        content[40] ^= 1
        copy = SimDisk(random.Random(1))
        copy.open(path, create=True).append(bytes(content))
        damaged = LayerMap(copy, "segments/7-0")
        assert await damaged.open(layered.map.layers) == []
        with pytest.raises(CorruptPage):
            damaged.search([PageNumber(1)], Lsn(2), layered.log.timeline)
        layered.map = damaged
        assert layered.read(2, 2) == layered.log.page_at(2, 2)

    _with_one_delta(work)


def test_only_one_record_of_a_hot_page_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delta_writing, "_LONG_CHAIN", 10)

    async def main() -> None:
        layered = LayeredLog()
        for _ in range(3):
            for _ in range(30):
                layered.write(1)
            layered.write(2)
            await layered.flush()
        page, lsn = PageNumber(1), layered.log.lsn
        parts = layered.map.search([page], lsn, layered.log.timeline).parts(page)
        assert [record.lsn for record in iter_records(parts.records)] == [parts.lsn]
        assert not parts.image
        layered.check()

    run(main())


def test_corruption_in_an_older_layer_does_not_fail_a_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next read of the page detects the corruption."""
    monkeypatch.setattr(delta_writing, "_LONG_CHAIN", 2)

    async def work(layered: LayeredLog) -> None:
        broken = layered.map.layers[0].name
        path = f"segments/7-0/{broken}"
        layered.disk.open(path).truncate(0)
        layered.disk.open(path).append(bytes(200))
        for _ in range(4):
            layered.write(1)
        await layered.flush()
        newest = layered.map.layers[0].name
        assert newest != broken
        assert layered.map.deltas.records_of(newest) == layered.log.records[-4:]
        with pytest.raises(CorruptPage):
            layered.read(1, layered.log.lsn)

    _with_one_delta(work)


def test_opening_names_what_is_missing_and_removes_what_is_not_named() -> None:
    async def work(layered: LayeredLog) -> None:
        folder = "segments/7-0"
        layered.disk.open(f"{folder}/delta-0-9-77.layer", create=True).append(b"of a crash")
        layered.disk.open(f"{folder}/manifest", create=True).append(b"stays")
        known = layered.map.layers[0]
        lost = LayerInfo("delta-1-2-9.layer", "delta", Lsn(1), Lsn(2), 1, 1)
        opened = LayerMap(layered.disk, folder)
        assert await opened.open([known, lost]) == [lost.name]
        assert opened.layers == (known,)
        assert layered.disk.list(folder) == [known.name, "manifest"]
        assert (
            int(opened.folder.new_name("delta", Lsn(0), Lsn(1)).removesuffix(".layer").rsplit("-", 1)[1]) > 77
        )

    _with_one_delta(work)


def test_a_layer_is_on_disk_when_writing_it_returns() -> None:
    async def work(layered: LayeredLog) -> None:
        name = layered.map.layers[0].name
        opened = LayerMap(layered.disk.durable_copy(), "segments/7-0")
        assert await opened.open(layered.map.layers) == []
        assert opened.deltas.records_of(name) == layered.log.records

    _with_one_delta(work)


@pytest.mark.parametrize("why", ["written", "synced", "opened", "waited for"])
def test_a_layer_that_cannot_be_finished_leaves_no_file(why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(layered: LayeredLog) -> None:
        disk, before = layered.disk, layered.disk.paths()
        layered.write(1)
        disk.faults.slow_factor = 100.0
        disk.faults.full = why == "written"
        if why == "opened":
            monkeypatch.setattr(layered.map.folder, "_reader", _refuse)
        flushing = asyncio.create_task(layered.flush())
        await asyncio.sleep(0.001)
        if why == "synced":
            monkeypatch.setattr(disk, "sync_folder", _refuse)
        if why == "waited for":
            flushing.cancel()
        with pytest.raises((OSError, asyncio.CancelledError)):
            await flushing
        assert disk.paths() == before
        monkeypatch.undo()
        disk.faults.full = False
        await layered.flush()
        layered.check()

    _with_one_delta(work)


def _refuse(what: str) -> None:
    raise OSError(errno.EIO, "input/output error", what)


# Layers that a peer copies


def test_a_layer_that_a_peer_copies_stays_until_the_peer_has_it() -> None:
    async def work(layered: LayeredLog) -> None:
        name = layered.map.layers[0].name
        path = f"segments/7-0/{name}"
        content = layered.disk.read_all(path)
        first, second = layered.map.folder.hold([name]), layered.map.folder.hold([name])
        layered.map.collect([name], LSN_ZERO, frozenset())
        layered.map.folder.retire([name])
        assert layered.map.layers == () and layered.map.folder.has(name)
        first()
        assert layered.disk.read_all(path) == content, "another peer copies it still"
        second()
        assert not layered.disk.exists(path)
        assert not layered.map.folder.has(name)

    _with_one_delta(work)


def test_a_layer_that_is_held_and_not_retired_stays() -> None:
    async def work(layered: LayeredLog) -> None:
        name = layered.map.layers[0].name
        layered.map.folder.hold([name])()
        assert layered.map.folder.has(name)
        assert layered.disk.exists(f"segments/7-0/{name}")
        assert layered.read(1, 2) == layered.log.page_at(1, 2)

    _with_one_delta(work)


def test_a_layer_that_no_peer_copies_is_deleted_at_once() -> None:
    async def work(layered: LayeredLog) -> None:
        name = layered.map.layers[0].name
        layered.map.folder.hold([name])()
        layered.map.collect([name], LSN_ZERO, frozenset())
        layered.map.folder.retire([name])
        assert not layered.disk.exists(f"segments/7-0/{name}")
        assert not layered.map.folder.has(name)

    _with_one_delta(work)
