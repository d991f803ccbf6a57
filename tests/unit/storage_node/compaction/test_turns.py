"""Nodes with saturated disks write their images in turn, and peers delay one only for a limited time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack

import pytest

from runtime.system.disk_load import DiskUse
from storage_node.compaction import constants
from tests.unit.storage_node.seven_nodes import SevenNodes, with_seven
from volume.disk_state import DiskState
from volume.limits import GIB

_PAID_S = 200
"""Reads pay for an image in this time. What they lose grows with its square, because the backlog grows too."""

_DEVICES = dict(zip("abcdef", "112233", strict=True))


def _saturate(seven: SevenNodes, latency_s: float = 0.02) -> None:
    for name, device in _DEVICES.items():
        disk = seven.disks[name]
        disk.load, disk.free_bytes = DiskUse(DiskState.SATURATED, 500.0, latency_s, device), lambda: 100 * GIB


def _has_image(seven: SevenNodes, name: str) -> bool:
    return any(each.kind == "image" for each in seven.segment(name).layers.layers)


def _writes_image(seven: SevenNodes, name: str) -> bool:
    return any("image" in path for path in seven.disks[name].paths()) and not _has_image(seven, name)


async def _clients(seven: SevenNodes, names: str) -> AsyncIterator[int]:
    """Write and read until these nodes have an image. Yield the time now and then."""
    for now_s in range(0, 3 * _PAID_S, 4):
        await seven.append(1, to=names)
        for name in names:
            segment, paid = seven.segment(name), (now_s / _PAID_S) ** 2 * (1 + ord(name) / 10_000)
            if _writes_image(seven, name):
                paid = 1  # it keeps its turn although the others overtake it
            if now_s in (0, 4):
                await seven.nodes[name].flusher.flush(segment)
            segment.planner.extra_reads = paid * segment.planner.step_requests * (not _has_image(seven, name))
        await asyncio.sleep(4)
        yield now_s
        if all(_has_image(seven, name) for name in names):
            return
    pytest.fail("an image is missing")


async def _time_of_image(seven: SevenNodes, name: str) -> float:
    return round(max([now_s async for now_s in _clients(seven, name)]) / _PAID_S, 1)


def test_six_images_that_are_due_together_are_written_on_two_disks_at_a_time():
    async def work(seven):
        _saturate(seven, latency_s=6.0)
        busy_disks = [
            [device for name, device in _DEVICES.items() if _writes_image(seven, name)]
            async for _ in _clients(seven, "abcdef")
        ]
        assert max(map(len, busy_disks)) == 2
        assert all(len(set(each)) == len(each) for each in busy_disks)
        for name in _DEVICES:
            seven.check(name)

    with_seven(work)


@pytest.mark.parametrize(("writing", "image_at"), [("a", 2), ("c", 1), ("ce", 2)])
def test_an_image_does_not_wait_forever(writing, image_at):
    async def work(seven):
        _saturate(seven)
        with ExitStack() as stack:
            for name in writing:
                stack.enter_context(seven.nodes[name].compactor.turns.taken())
            assert await _time_of_image(seven, "b") == image_at

    with_seven(work)


@pytest.mark.parametrize("neighbour", ["has died", "has a clear disk"])
def test_a_claim_ends(neighbour):
    async def work(seven):
        _saturate(seven)
        with seven.nodes["a"].compactor.turns.taken():
            async for now_s in _clients(seven, "b"):
                if now_s == (_PAID_S - constants.CLAIM_S) // 4 * 4 - 4:
                    assert seven.nodes["b"].compactor.turns.must_wait
                    if neighbour == "has died":
                        seven.network.kill("a")
                        await seven.nodes.pop("a").stop()
                    else:
                        seven.disks["a"].load = DiskUse(device="1")
        assert round(now_s / _PAID_S, 1) == 1

    with_seven(work)
