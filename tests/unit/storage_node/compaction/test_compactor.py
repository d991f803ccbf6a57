"""Compaction yields to log writes, more to many reads, and entirely to an instance that opens the volume."""

import asyncio

import pytest

from proto import storage_pb2 as pb
from storage_node.compaction.pace import sleep_after
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from tests.simulation.sim_disk import SimDisk
from tests.unit.storage_node.log_model import GroupLog
from tests.unit.storage_node.reading import read
from tests.unit.storage_node.single_node import append_pages, with_node


@pytest.mark.parametrize(
    ("why", "log_came", "pages_read", "backlog", "rest_ms"),
    [
        ("a tenth of a core when nobody asks for anything", False, 0, 0, 9),
        ("longest while only log arrives", True, 0, 31, 150),
        ("thirty milliseconds for a few reads, which its result speeds up", True, 2, 0, 30),
        ("longer during a scan", False, 256, 0, 50),
        ("whether log comes or not", True, 256, 0, 50),
        ("a hundredth of a core under sustained load", True, 0, 32, 99),
        ("more as the backlog grows", True, 0, 80, 24),
        ("not at all when it falls behind", True, 2, 192, 0),
        ("half the time for a scan when it falls behind", True, 256, 99_000, 1),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_compaction_sleeps_after_a_millisecond_of_work(
    why: str, log_came: bool, pages_read: int, backlog: int, rest_ms: int
) -> None:
    rest_s = sleep_after(0.001, log_came=log_came, pages_read=pages_read, backlog=backlog)
    assert rest_s == pytest.approx(rest_ms / 1000)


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


def test_compaction_waits_while_an_instance_opens_the_volume() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        for page in range(1, 5):
            segment = await append_pages(node, log, [page], vdl=page)
            await segment.flush()
        began = node.host.clock.monotonic()
        node.compactor.on_opening()
        await node.compactor.compact(segment)
        assert [info.kind for info in segment.layers.layers].count("image") == 1
        assert 10 <= node.host.clock.monotonic() - began < 11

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


def test_images_do_not_wait_once_they_would_have_saved_readers_much() -> None:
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
