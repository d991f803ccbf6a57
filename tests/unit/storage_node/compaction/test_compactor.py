"""Compaction yields to log writes, more to many reads, and entirely to an instance that opens the volume."""

import asyncio

import pytest

from proto import storage_pb2 as pb
from storage_node.compaction import constants, policy
from storage_node.layers.coverage import NEWEST
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from tests.simulation.sim_disk import SimDisk
from tests.unit.storage_node.log_model import VOLUME, GroupLog, framed
from tests.unit.storage_node.reading import read
from tests.unit.storage_node.single_node import EPOCH_ONE, MEMBERSHIP, append_pages, check_pages, with_node
from volume.ids import SegmentId
from volume.limits import PIN_S


@pytest.mark.parametrize(("load", "sleep_ms"), [("none", 0), ("reads", 30), ("commits", 150)])
def test_compaction_gives_way_to_requests_that_arrive_while_it_sleeps(load, sleep_ms):
    """Time is virtual, so work takes none."""

    async def work(disk, log, node):
        segment, clock = await append_pages(node, log, [1], vdl=1), node.host.clock

        async def serve():
            while load != "none":
                if load == "commits":
                    await append_pages(node, log, [1])
                else:
                    StorageService(node)._read(
                        pb.ReadPagesRequest(volume=segment.volume, page=[1], read_lsn=1)
                    )
                await clock.sleep(0.01)

        serving = asyncio.create_task(serve())
        await node.compactor._sleep()
        await clock.sleep(2)
        for _ in range(3):
            began_s = clock.monotonic()
            node.compactor._begin_slice()
            await node.compactor._sleep()
        serving.cancel()
        assert clock.monotonic() - began_s == pytest.approx(sleep_ms / 1000, abs=1e-3)

    with_node(work)


def test_a_due_step_runs_while_instances_keep_opening_volumes() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        for page in range(1, 41):
            segment = await append_pages(node, log, [page], vdl=page)
            await node.flusher.flush(segment)
        step = asyncio.create_task(node.compactor.compact(segment))
        for _ in range(4):
            node.compactor.on_opening()
            await node.host.clock.sleep(2)
        assert step.done() and segment.layers.backlog.deltas == 0

    with_node(work)


def test_images_wait_while_deltas_still_come() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        for page in range(1, 5):
            segment = await append_pages(node, log, [page], vdl=page)
            await node.flusher.flush(segment)
        await node.compactor.compact(segment)
        assert {info.kind for info in segment.layers.layers} == {"delta"}
        await node.host.clock.sleep(30)
        await node.compactor.compact(segment)
        assert "image" in {info.kind for info in segment.layers.layers}

    with_node(work)


def test_images_do_not_wait_once_they_would_have_saved_readers_much(monkeypatch) -> None:
    monkeypatch.setattr(constants, "LOOKUPS_PER_REQUEST", 4)

    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        for page in range(1, 5):
            segment = await append_pages(node, log, [page], vdl=page)
            await node.flusher.flush(segment)
        for page in range(1, 5):  # each read searches four layers
            assert {info.kind for info in segment.layers.layers} == {"delta"}
            read(segment, page, 4, 4)
            await node.compactor.compact(segment)
        assert "image" in {info.kind for info in segment.layers.layers}

    with_node(work)


async def _with_four_deltas(node, volume, window_from):
    """Return a segment of a new volume, and its log. An image is due."""
    log, group = GroupLog(), 0
    await node.create_segment(volume, SegmentId(group, 0), MEMBERSHIP)
    segment = node.host.segment(volume, group)
    await segment.promise(EPOCH_ONE)
    await segment.install(log.timeline, 0)
    for page in range(1, 5):
        frames = [framed([log.write(page)], log.timeline.epoch, volume=volume)]
        await node.host.sync_segments(await node.append(volume, log.timeline.epoch, frames, page, page))
        await segment.flush()
    segment.retention.set_window(window_from)
    await node.host.clock.sleep(PIN_S)
    return segment, log


def _kinds(segment):
    return {info.kind for info in segment.layers.layers}


@pytest.mark.parametrize(("window_from", "kept"), [(NEWEST, {"image"}), (1, {"image", "delta"})])
def test_expired_history_does_not_wait_for_the_image_of_another_segment(window_from, kept):
    async def work(disk, log, node):
        old, old_log = await _with_four_deltas(node, VOLUME + 1, window_from)
        await node.compactor.compact(old)
        assert _kinds(old) == {"image", "delta"}
        busy, _ = await _with_four_deltas(node, VOLUME + 2, 0)
        await node.compactor.compact(busy)
        assert _kinds(old) == kept
        check_pages(old, old_log, min(window_from, 4))

    with_node(work)


@pytest.mark.usefixtures("slow_openings")
def test_expired_history_does_not_wait_for_the_next_image_of_its_own_segment():
    async def work(disk, log, node):
        segment, log = await _with_four_deltas(node, VOLUME + 1, 0)
        await node.compactor.compact(segment)
        for page in range(1, 5):
            frames = [framed([log.write(page)], log.timeline.epoch, volume=segment.volume)]
            await node.append(segment.volume, log.timeline.epoch, frames, log.end, log.end)
            await segment.flush()
        await node.host.sync_segments([segment])
        node.compactor.on_opening()  # which makes the step take some seconds
        step = asyncio.create_task(node.compactor.compact(segment))
        await node.host.clock.sleep(1)
        segment.retention.set_window(4)
        await step
        assert segment.layers.retained_from == 4 and segment.layers.backlog.deltas == 0
        for lsn in range(4, 9):
            check_pages(segment, log, lsn)

    with_node(work)


def test_images_of_the_same_pages_are_replaced_within_the_window(monkeypatch):
    monkeypatch.setattr(constants, "SMALL_STATE_BYTES", 1)
    monkeypatch.setattr(constants, "LIVE_SAMPLE_PAGES", 1)

    async def work(disk, log, node):
        for turn in range(12):
            for page in range(1, 5):
                segment = await append_pages(node, log, [page], vdl=log.end + 1)
                await segment.flush()
            while segment.layers.backlog.deltas:
                await node.compactor.compact(segment)
            assert len(segment.layers.seen_at(NEWEST, log.timeline)) == 1, turn
        assert sum(info.kind == "image" for info in segment.layers.layers) < 12
        for lsn in range(1, log.end + 1):
            check_pages(segment, log, lsn)

    with_node(work)


@pytest.mark.parametrize(("window_from", "is_overdue"), [(0, False), (2, True)])
def test_an_image_is_overdue_once_its_deltas_have_expired(window_from, is_overdue):
    async def work(disk, log, node):
        segment, _ = await _with_four_deltas(node, VOLUME + 1, window_from)
        await node.compactor.compact(segment)
        assert "image" in _kinds(segment)
        assert node.compactor._is_overdue == is_overdue

    with_node(work)


def test_the_wait_for_a_sync_does_not_lengthen_the_sleeps(monkeypatch):
    monkeypatch.setattr(constants, "SYNC_BYTES", 0)

    async def work(disk, log, node):
        for page in range(1, 5):
            await (segment := await append_pages(node, log, [page, 9000 * page], vdl=2 * page)).flush()
        worked_s, sleep_after = [], policy.sleep_after
        monkeypatch.setattr(
            policy,
            "sleep_after",
            lambda *given, **load: worked_s.append(given[0]) or sleep_after(*given, **load),
        )
        disk.faults.sync_s = 0.2, 0.2
        await node.compactor.compact(segment)
        assert segment.layers.layers[0].kind == "image" and set(worked_s) == {0}

    with_node(work)
