"""One segment store on a simulated disk."""

import random
from collections.abc import Awaitable, Callable

from storage_node.layers.layer_directory import LayerAttributes
from storage_node.store.segment_store import SegmentStore
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog
from tests.unit.volume.quorum_model import quorum_set
from volume.ids import LSN_ZERO, SegmentId
from volume.page import checksum

FOLDER = "segments/7-0"

NODE = "s1"
MEMBERSHIP = quorum_set("s1 s2 s3 s4 s5 s6+s7", epoch=3)


def _new(disk: SimDisk) -> SegmentStore:
    return SegmentStore(disk, NODE, VOLUME, SegmentId(GROUP, 0), MEMBERSHIP)


async def opened_store(disk: SimDisk, log: GroupLog) -> SegmentStore:
    store = _new(disk)
    await store.install(log.timeline, LSN_ZERO)
    return store


def with_store(work: Callable[[SimDisk, GroupLog, SegmentStore], Awaitable[None]]) -> SimDisk:
    disk = SimDisk(random.Random(1))

    async def main() -> None:
        log = GroupLog()
        await work(disk, log, await opened_store(disk, log))

    run(main())
    return disk


async def copy_layers(
    source: SegmentStore, disk: SimDisk, target: SegmentStore
) -> dict[str, LayerAttributes]:
    copied = {}
    for info in source.layers.layers:
        name = target.layers.folder.new_name("copied", LSN_ZERO, LSN_ZERO)
        file = target.layers.folder.create(name)
        data = source.disk.read_all(source.layers.folder.path(info.name))
        assert checksum(data) == info.crc
        file.append(data)
        await file.sync()
        file.close()
        copied[name] = LayerAttributes(info.crc, *info.commit, info.emptied)
    return copied
