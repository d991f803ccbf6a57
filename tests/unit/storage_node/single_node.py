"""One storage node without peers, on a simulated disk."""

import random
from collections.abc import Awaitable, Callable
from typing import Any, cast

from storage_node.node import StorageNode
from storage_node.store.segment_store import SegmentStore
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import VOLUME, GroupLog, framed
from tests.unit.storage_node.reading import read
from tests.unit.volume.quorum_model import quorum_set
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, SegmentId

MEMBERSHIP = quorum_set("n b c d e f")

EPOCH_ONE = Epoch(1)


class NoTransport:
    """A transport for nodes that have no peers."""


def new_node(disk: SimDisk, name: str = "n") -> StorageNode:
    return StorageNode(name, "az1", disk, cast(Any, NoTransport()), SimClock(), random.Random(1))


async def hosting_node(disk: SimDisk, log: GroupLog, groups: int = 1) -> StorageNode:
    node = new_node(disk)
    await node.open()
    for group in range(groups):
        await node.create_segment(VOLUME, SegmentId(GroupId(group), 0), MEMBERSHIP)
        segment = node.host.segment(VOLUME, GroupId(group))
        await segment.promise(EPOCH_ONE)
        await segment.install(log.timeline, LSN_ZERO)
    return node


async def append_pages(node: StorageNode, log: GroupLog, pages: list[int], vdl: int = 0) -> SegmentStore:
    frames = [framed([log.write(page)], log.timeline.epoch) for page in pages]
    (segment,) = await node.append(VOLUME, log.timeline.epoch, frames, Lsn(vdl), Lsn(vdl))
    await node.host.sync_segments([segment])
    return segment


def with_node(
    work: Callable[[SimDisk, GroupLog, StorageNode], Awaitable[None]], seed: int = 1, groups: int = 1
) -> SimDisk:
    disk = SimDisk(random.Random(seed))

    async def main() -> None:
        log = GroupLog()
        await work(disk, log, await hosting_node(disk, log, groups))

    run(main())
    return disk


def check_pages(segment: SegmentStore, log: GroupLog, lsn: Lsn) -> None:
    for page in range(1, 5):
        assert read(segment, page, lsn, lsn) == log.page_at(page, lsn)
