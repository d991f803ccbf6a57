"""How far back a node can be read: the writer, the retention window and pins each keep what they need."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from storage_node.compaction import constants
from storage_node.layers import coverage
from storage_node.layers.coverage import NEWEST
from storage_node.node import StorageNode
from storage_node.store.segment_store import SegmentStore
from tests.simulation.sim_disk import SimDisk
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog
from tests.unit.storage_node.reading import read
from tests.unit.storage_node.single_node import append_pages, check_pages, new_node, with_node
from volume.errors import LsnCollected
from volume.ids import GroupId, Lsn
from volume.limits import PIN_S


@pytest.fixture(autouse=True)
def short_past(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a historical image after every few deltas, because these logs are short."""
    monkeypatch.setattr(coverage, "SPARSE_DELTAS", 4)


async def _write(node: StorageNode, log: GroupLog, turns: int = 30) -> SegmentStore:
    """Write several durable layers, and give compaction time to run."""
    for turn in range(turns):
        segment = await append_pages(node, log, [turn % 4 + 1, 1], vdl=log.end)
        await segment.flush()
        await asyncio.sleep(0.3)
    await append_pages(node, log, [1], vdl=log.end)
    return segment


def _with_history(work: Callable[[GroupLog, StorageNode, SegmentStore], Awaitable[None]]) -> SimDisk:
    """Return a busy node that knows all pins."""

    async def begin(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        node.gossip.run = lambda: asyncio.sleep(0)  # type: ignore[method-assign]
        node.start()
        await asyncio.sleep(PIN_S)
        await work(log, node, await _write(node, log))
        await node.stop()

    return with_node(begin)


def _is_collected(segment: SegmentStore, lsn: Lsn) -> bool:
    try:
        read(segment, 1, lsn, lsn)
    except LsnCollected:
        return True
    return False


def test_all_history_stays_until_the_retention_window_is_set() -> None:
    async def work(log: GroupLog, node: StorageNode, segment: SegmentStore) -> None:
        for lsn in range(1, log.end, 5):
            check_pages(segment, log, Lsn(lsn))

    _with_history(work)


def test_the_window_keeps_what_is_in_it_and_no_more() -> None:
    async def work(log: GroupLog, node: StorageNode, segment: SegmentStore) -> None:
        begins = Lsn(log.end // 2)
        node.retention.set_window(VOLUME, begins)
        await asyncio.sleep(5)
        assert _is_collected(segment, Lsn(1))
        for lsn in range(begins, log.end, 5):
            check_pages(segment, log, Lsn(lsn))

    _with_history(work)


def test_one_old_pin_keeps_its_lsn_and_collection_continues_below_and_above() -> None:
    async def work(log: GroupLog, node: StorageNode, segment: SegmentStore) -> None:
        pinned = Lsn(log.end // 2)
        assert node.retention.pin(VOLUME, "reader", pinned) == [GROUP]
        node.retention.set_window(VOLUME, NEWEST)
        for _ in range(8):
            await _write(node, log, 20)
            assert node.retention.pin(VOLUME, "reader", pinned) == [GROUP]
        check_pages(segment, log, pinned)
        assert _is_collected(segment, Lsn(pinned - 5))
        assert _is_collected(segment, Lsn(pinned + 5))
        assert len(segment.layers.layers) < 20
        node.retention.unpin(VOLUME, "reader")
        await _write(node, log, 5)
        assert _is_collected(segment, pinned)

    _with_history(work)


def test_a_pin_that_is_not_renewed_expires() -> None:
    async def work(log: GroupLog, node: StorageNode, segment: SegmentStore) -> None:
        pinned = log.end
        node.retention.pin(VOLUME, "reader", pinned)
        node.retention.set_window(VOLUME, NEWEST)
        await asyncio.sleep(PIN_S / 2)
        await _write(node, log, 5)
        check_pages(segment, log, pinned)
        await asyncio.sleep(PIN_S / 2)
        await _write(node, log, 5)
        assert _is_collected(segment, pinned)
        assert node.retention.pin(VOLUME, "reader", pinned) == []

    _with_history(work)


def test_a_node_that_restarts_leaves_holders_the_time_to_renew() -> None:
    async def work(log: GroupLog, node: StorageNode, segment: SegmentStore) -> None:
        pinned = Lsn(log.end // 2)
        node.retention.pin(VOLUME, "reader", pinned)
        node.retention.set_window(VOLUME, NEWEST)
        await _write(node, log, 5)
        assert segment.layers.retained_from > pinned
        await node.stop()

        again = new_node(node.host.disk.durable_copy())  # type: ignore[attr-defined]
        await again.open()
        again.gossip.run = lambda: asyncio.sleep(0)  # type: ignore[method-assign]
        again.start()
        again.retention.set_window(VOLUME, NEWEST)
        await asyncio.sleep(PIN_S / 2)
        assert again.retention.pin(VOLUME, "reader", pinned) == [GROUP]
        await asyncio.sleep(PIN_S * 0.8)
        check_pages(again.host.segment(VOLUME, GROUP), log, pinned)
        await again.stop()

    _with_history(work)


def _set_nearly_full(monkeypatch: pytest.MonkeyPatch, free_bytes: int) -> None:
    for name in ("HISTORY_BYTES", "SHORTEN_BYTES"):
        monkeypatch.setattr(constants, name, free_bytes)


def test_a_nearly_full_disk_drops_history_first_except_for_pins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def work(log: GroupLog, node: StorageNode, segment: SegmentStore) -> None:
        pinned = Lsn(log.end // 2)
        node.retention.pin(VOLUME, "reader", pinned)
        assert not _is_collected(segment, Lsn(1))
        _set_nearly_full(monkeypatch, 2 * node.host.free_bytes)
        await asyncio.sleep(45)
        assert _is_collected(segment, Lsn(1))
        assert _is_collected(segment, Lsn(pinned + 5))
        check_pages(segment, log, pinned)
        check_pages(segment, log, log.end)

    _with_history(work)


def test_files_that_are_held_for_a_peer_count_as_used(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def work(log: GroupLog, node: StorageNode, segment: SegmentStore) -> None:
        segment.layers.folder.hold([info.name for info in segment.layers.layers])
        _set_nearly_full(monkeypatch, node.host.free_bytes + 10_000)
        await asyncio.sleep(45)
        assert _is_collected(segment, Lsn(log.end // 2))

    _with_history(work)


@pytest.mark.parametrize("volume", [VOLUME, 9])
def test_only_segments_of_the_volume_are_pinned(volume: int) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await append_pages(node, log, [1])
        assert node.retention.pin(type(VOLUME)(volume), "reader", Lsn(1)) == (
            [GroupId(0), GroupId(1)] if volume == VOLUME else []
        )

    with_node(work, groups=2)
