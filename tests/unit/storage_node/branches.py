"""A segment and its forks on one node, each with a model of its log."""

import copy
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, cast

from storage_node.layers.coverage import NEWEST
from storage_node.node import StorageNode
from storage_node.store.forking import SegmentOrigin
from storage_node.store.segment_store import SegmentStore
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog, framed
from tests.unit.storage_node.reading import read
from tests.unit.volume.quorum_model import quorum_set
from volume.ids import Epoch, Lsn, SegmentId, VolumeId
from volume.limits import PIN_S

_PAGES = range(1, 7)


@dataclass
class Branch:
    """A segment with the model of its pages."""

    node: StorageNode
    volume: VolumeId
    log: GroupLog

    @property
    def segment(self) -> SegmentStore:
        return self.node.host.segment(self.volume, GROUP)

    async def write(self, deltas: int, pages: int = 2) -> None:
        segment, log = self.segment, self.log
        for _ in range(deltas):
            records = [log.write(len(log.records) * 5 % len(_PAGES) + 1) for _ in range(pages)]
            segment.offer(*framed(records, log.timeline.epoch))
            segment.on_synced(segment.chain.scl)
            segment.on_writer_message(log.timeline.epoch, log.end, log.end)
            await segment.flush()

    async def fork(self, back: int = 0) -> "Branch":
        lsns = [each.lsn for each in self.log.chain if self.segment.layers.retains(each.lsn)] or [
            self.log.end
        ]
        end, log = lsns[max(0, len(lsns) - 1 - back)], copy.deepcopy(self.log)
        epoch = log.timeline.epoch
        log.lsn = Lsn(log.lsn + 1000)  # forks of the same point use the same LSNs for different records
        log.timeline = log.timeline.annul(Epoch(epoch + 1), end, log.lsn)
        volume = VolumeId(VOLUME + len(self.node.host.segments))
        origin = SegmentOrigin(
            self.volume, max(end, self.segment.layers.retained_from), end, epoch, log.timeline
        )
        await self.node.create_segment(volume, SegmentId(GROUP, 0), quorum_set("n b c d e f"), origin)
        return Branch(self.node, volume, log)

    async def expire_history(self) -> None:
        await self.node.host.clock.sleep(PIN_S)
        self.node.retention.set_window(self.volume, NEWEST)

    def searched(self) -> list[str]:
        return [info.kind for info in self.segment.layers.seen_at(self.log.end, self.log.timeline)]

    def own(self) -> list[str]:
        """The kinds of the layers that no other segment has."""
        others = [
            each.layers.by_file() for each in self.node.host.segments.values() if each is not self.segment
        ]
        files = self.segment.layers.by_file()
        return [info.kind for number, info in files.items() if not any(number in each for each in others)]

    def check(self, node: StorageNode | None = None) -> None:
        segment = (node or self.node).host.segment(self.volume, GROUP)
        assert segment.failed is None
        lsns = [each.lsn for each in self.log.chain if segment.layers.retains(each.lsn)]
        for lsn in {*lsns[:1], *lsns[::7], max(self.log.end, segment.layers.retained_from)}:
            for page in _PAGES:
                assert read(segment, page, lsn, self.log.end) == self.log.page_at(page, lsn)


async def compact(node: StorageNode) -> None:
    while await node.compactor.compact_all():
        pass


def node_on(disk: SimDisk) -> StorageNode:
    """It has no peers to call."""
    return StorageNode("n", "az1", disk, cast(Any, None), SimClock(), random.Random(1))


def with_source(work: Callable[[SimDisk, Branch], Awaitable[None]]) -> None:
    async def main() -> None:
        disk = SimDisk(random.Random(1))
        source = Branch(node_on(disk), VOLUME, GroupLog())
        await source.node.open()
        await source.node.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("n b c d e f"))
        await source.segment.promise(Epoch(1))
        await source.segment.install(source.log.timeline, Lsn(0))
        await work(disk, source)

    run(main())
