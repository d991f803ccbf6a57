"""Bulk data is written once, if all members can read that, and no crash loses any of it."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, cast

import pytest

from runtime.system.disk_load import DiskUse
from storage_node.compaction import constants
from storage_node.layers.layer_file import LOG_FORMAT, PAGES_FORMAT
from storage_node.log import bulk_file
from storage_node.node import StorageNode
from storage_node.segment import chain
from storage_node.store import segment_reads
from storage_node.store.segment_store import SegmentStore
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog, framed
from tests.unit.storage_node.reading import read
from tests.unit.volume.quorum_model import quorum_set
from tests.unit.volume_client.volume_world import World, in_world
from volume.disk_state import DiskState
from volume.ids import LSN_ZERO, SegmentId
from volume.limits import PIN_S
from volume.redo_record import FLAG_WHOLE_PAGE


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_file, "BULK_FRAME_BYTES", 500)
    monkeypatch.setattr(bulk_file, "_LOAD_BYTES", 500)
    monkeypatch.setattr(bulk_file, "_SMALL_FRAME_WEIGHT", 250)
    monkeypatch.setattr(chain, "WAITING_BYTES_MAX", 0)  # frames that are read back out of order are lost


class LoadedNode:
    """A storage node that receives a bulk load, with the model of its log."""

    def __init__(self) -> None:
        self.log = GroupLog()

    async def open(self, disk: SimDisk) -> None:
        self.disk = disk
        self.node = StorageNode("n", "az1", disk, cast(Any, None), SimClock(), random.Random(1))
        await self.node.open()
        await self.node.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("n b c d e f"))
        self.segment = self.node.host.segment(VOLUME, GROUP)
        await self.segment.install(self.log.timeline, LSN_ZERO)

    async def write(self, pages: Iterable[int]) -> None:
        records = [self.log.write(page) for page in pages]
        records = [each if each.page_prev_lsn else each._replace(flags=FLAG_WHOLE_PAGE) for each in records]
        self.node.host.append(self.segment, *framed(records))
        await self.node.host.sync_segments([self.segment])

    async def flush(self) -> None:
        await self.node.flusher.flush(self.segment)

    def check(self) -> None:
        end, hot = self.log.end, self.node.host.log
        assert self.segment.failed is None
        for page in {record.page_number for record in self.log.records}:
            assert read(self.segment, page, end, end) == self.log.page_at(page, end)
        assert not [problem for file in hot.files for _, problem in hot.verify(file) if problem]


def _with_node(work: Callable[[LoadedNode], Awaitable[None]], seed: int = 1) -> None:
    async def main() -> None:
        loaded = LoadedNode()
        await loaded.open(SimDisk(random.Random(seed)))
        await work(loaded)

    run(main())


def _formats(segment: SegmentStore) -> list[int]:
    return [segment.layers.reader(info.name).format for info in segment.layers.layers]


def test_nodes_learn_the_formats_of_their_peers_and_write_a_load_once() -> None:
    async def scene(world: World) -> None:
        volume = await world.open("w1")
        await asyncio.sleep(10)
        pages = {page: world.rng.randbytes(4096) for page in range(100, 0, -1)}
        await volume.durable(volume.commit(pages))
        await asyncio.sleep(1)
        node = world.nodes["a"]
        segment = next(iter(node.host.segments.values()))
        logs = {log.file.number: log.file.size for log in node.host.log.files}
        own = sorted(segment.memory.by_page)
        await node.flusher.flush(segment)
        ((number, size),) = segment.layers.files()
        assert size - logs[number] < 5000, "only an index is added"
        assert segment.layers.layers[0].commit_lsn == volume.vdl
        assert len(segment_reads.read_pages(segment, own, volume.vdl, LSN_ZERO).singles) == len(own)
        await volume.close()

    in_world(scene)


@pytest.mark.parametrize("until", ["the window has passed it", "the disk fills"])
def test_a_load_is_not_rewritten_until(until: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(loaded: LoadedNode) -> None:
        node, segment = loaded.node, loaded.segment
        for first in range(1, 120, 20):
            await loaded.write(range(first, first + 20))
            await loaded.flush()
        segment.on_writer_message(loaded.log.timeline.epoch, loaded.log.end, loaded.log.end)
        await asyncio.sleep(PIN_S)
        loaded.check()
        assert not await node.compactor.compact_all()
        assert _formats(segment) == 6 * [LOG_FORMAT]
        if until == "the disk fills":
            monkeypatch.setattr(constants, "HISTORY_BYTES", node.host.free_bytes)
        else:
            node.retention.set_window(VOLUME, loaded.log.end)
        await node.compactor.compact_all()
        assert segment.layers.backlog.deltas == 0
        loaded.check()

    _with_node(work)


@pytest.mark.seeds(24)
def test_a_crash_at_any_moment_of_the_flush_loses_nothing(seed: int) -> None:
    async def work(loaded: LoadedNode) -> None:
        for pages in ([1], range(20, 1, -1), [2]):
            await loaded.write(pages)
        flushing = asyncio.create_task(loaded.flush())
        await asyncio.sleep(seed * 0.0003)
        if seed % 2:
            await loaded.write([3])
        found = loaded.disk.crash() if seed % 3 else loaded.disk.kill()
        await flushing
        await loaded.open(found)
        loaded.check()
        await loaded.flush()
        loaded.node.flusher.release_log()
        assert found.list("hot") == []
        await loaded.open(found.crash())
        loaded.check()

    _with_node(work, seed)


def test_a_torn_end_is_not_corruption() -> None:
    async def work(loaded: LoadedNode) -> None:
        await loaded.write(range(1, 20))
        _, frame = framed(loaded.log.records)
        loaded.disk.open("hot/00000001.bulk.log").append(frame[:-9])
        for _ in range(2):
            await loaded.open(loaded.disk.kill())
            loaded.check()
            await loaded.write([1])

    _with_node(work)


def test_a_start_counts_as_a_flush() -> None:
    async def work(loaded: LoadedNode) -> None:
        loaded.node.start()
        assert loaded.node.flusher.since_flush_s(loaded.segment) == 0
        await loaded.node.stop()

    _with_node(work)


def test_small_commits_return_to_a_shared_file_after_the_load() -> None:
    async def work(loaded: LoadedNode) -> None:
        for pages in ([1], range(2, 20), *[[1]] * 5):
            await loaded.write(pages)
        assert loaded.disk.list("hot") == ["00000001.log", "00000002.bulk.log", "00000003.log"]
        await loaded.open(loaded.disk.crash())
        loaded.check()

    _with_node(work)


def test_large_frames_among_many_small_commits_open_no_bulk_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk_file, "_LOAD_BYTES", 5_000)

    async def work(loaded: LoadedNode) -> None:
        for first in range(2, 200, 18):
            for pages in (range(first, first + 18), *[[1]] * 20):
                await loaded.write(pages)
        assert loaded.disk.list("hot") == ["00000001.log"]
        for first in range(200, 400, 18):
            await loaded.write(range(first, first + 18))
        assert loaded.disk.list("hot") == ["00000001.log", "00000002.bulk.log"]
        await loaded.open(loaded.disk.crash())
        loaded.check()

    _with_node(work)


@pytest.mark.parametrize("is_saturated", [False, True])
def test_few_small_commits_prevent_a_bulk_file_only_on_a_saturated_disk(monkeypatch, is_saturated):
    monkeypatch.setattr(bulk_file, "_LOAD_BYTES", 5_000)

    async def work(loaded: LoadedNode) -> None:
        loaded.disk.load = DiskUse(DiskState.SATURATED if is_saturated else DiskState.CLEAR)
        for first in range(2, 300, 18):
            for pages in (range(first, first + 18), [1], [1]):
                await loaded.write(pages)
        assert loaded.node.host.log.has_bulk_file(loaded.segment.key) != is_saturated
        for first in range(400, 600, 18):
            await loaded.write(range(first, first + 18))
        assert loaded.node.host.log.has_bulk_file(loaded.segment.key)

    _with_node(work)


def test_a_file_with_many_records_of_the_same_pages_does_not_become_a_layer() -> None:
    async def work(loaded: LoadedNode) -> None:
        await loaded.write([*range(1, 20), *range(1, 15)])
        await loaded.flush()
        assert _formats(loaded.segment) == [PAGES_FORMAT]

    _with_node(work)


@pytest.mark.parametrize("in_layer", [False, True])
def test_a_scrub_finds_corruption_in_bytes_that_no_read_needs(in_layer: bool) -> None:
    async def work(loaded: LoadedNode) -> None:
        await loaded.write(range(1, 20))
        loaded.disk._names["hot/00000001.bulk.log"].data[30] ^= 1
        if in_layer:
            await loaded.flush()
            loaded.node.flusher.release_log()
            (info,) = loaded.segment.layers.layers
            assert "checksum differs" in str(await loaded.node.scrub._error_in(loaded.segment, info))
        else:
            await loaded.node.scrub._scrub()
            assert len(loaded.node.scrub.report.mended) == 1
            assert _formats(loaded.segment) == [PAGES_FORMAT]

    _with_node(work)
