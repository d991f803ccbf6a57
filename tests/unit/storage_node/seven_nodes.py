"""A protection group on six storage nodes, and an empty seventh node."""

import random
from collections.abc import Awaitable, Callable
from typing import Final

from runtime.objects.keyring import Keyring
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from storage_node.store.segment_store import SegmentStore
from tests.harness.waiting import wait_until_async
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import Network
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog, framed
from tests.unit.storage_node.reading import read
from tests.unit.volume.quorum_model import quorum_set
from volume.ids import LSN_ZERO, Epoch, SegmentId
from volume.quorum_set import QuorumSet

_ONE: Final = Epoch(1)
_NONE: Final = Epoch(0)
_PAGES: Final = 30

FILLING: Final = quorum_set("a b c d e f+g", epoch=2)


class SevenNodes:
    """A group on nodes A to F, each with two layers and more log in memory. Node G is empty."""

    def __init__(self, seed: int = 1) -> None:
        self.rng = random.Random(seed)
        self.network = Network(self.rng)
        self.log = GroupLog()
        self.keyring = Keyring(None)
        self.nodes: dict[str, StorageNode] = {}
        self.disks = {name: SimDisk(self.rng) for name in "abcdefg"}

    async def start(self) -> None:
        for slot, name in enumerate("abcdefg"):
            node = await self.start_node(name)
            if name != "g":
                await node.create_segment(VOLUME, SegmentId(GROUP, slot), quorum_set("a b c d e f"))
                await node.host.segment(VOLUME, GROUP).promise(_ONE)
                await node.host.segment(VOLUME, GROUP).install(self.log.timeline, LSN_ZERO)
        for _ in range(2):
            await self.append(*range(1, _PAGES + 1))
            for name in "abcdef":
                await self.nodes[name].flusher.flush(self.segment(name))
        await self.append(*range(1, 11))

    async def start_node(self, name: str) -> StorageNode:
        host = self.network.host(name, Process(name))
        node = self.nodes[name] = StorageNode(
            name, "az1", self.disks[name], host, SimClock(), self.rng, self.keyring
        )
        await node.open()
        await host.serve(f"{name}:1", StorageService(node).handlers())
        node.start()
        return node

    async def restart(self, name: str) -> None:
        self.network.kill(name)
        await self.nodes[name].stop()
        self.disks[name] = self.disks[name].crash()
        await self.start_node(name)

    async def stop(self) -> None:
        for name, node in self.nodes.items():
            self.network.kill(name)
            await node.stop()
        assert not self.network.bugs, self.network.bugs

    async def append(self, *pages: int, to: str = "abcdef") -> None:
        frames = [framed([self.log.write(page)]) for page in pages]
        for name in to:
            node = self.nodes[name]
            await node.host.sync_segments(await node.append(VOLUME, _ONE, frames, self.log.end, LSN_ZERO))

    def segment(self, name: str) -> SegmentStore:
        return self.nodes[name].host.segment(VOLUME, GROUP)

    async def tell(self, members: QuorumSet, to: str = "abcdef") -> None:
        for name in to:
            await self.nodes[name].host.join(self.segment(name), members, _NONE)

    async def begin(self, members: QuorumSet = FILLING) -> None:
        await self.tell(members)
        await self.nodes["g"].create_segment(VOLUME, SegmentId(GROUP, 5), members)

    async def until(self, condition: Callable[[], bool], within_s: float = 30.0) -> None:
        await wait_until_async(condition, within_s)

    def is_filled(self, name: str = "g") -> bool:
        return self.segment(name).chain.durable_scl == self.log.end

    def check(self, name: str = "g") -> None:
        segment, end = self.segment(name), self.log.end
        assert (segment.failed, segment.chain.durable_scl) == (None, end)
        for page in range(1, _PAGES + 1):
            assert read(segment, page, end, end) == self.log.page_at(page, end)


def with_seven(work: Callable[[SevenNodes], Awaitable[None]], seed: int = 1) -> None:
    async def main() -> None:
        seven = SevenNodes(seed)
        await seven.start()
        await work(seven)
        await seven.stop()

    run(main())
