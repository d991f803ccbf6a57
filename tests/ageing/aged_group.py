"""A protection group with a long history, on real storage nodes with simulated disks and a simulated network."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from storage_node.layers.coverage import NEWEST, LayerInfo
from storage_node.node import StorageNode
from storage_node.rpc import server
from tests.harness.waiting import wait_until_async
from tests.simulation.nodes import replaced
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME
from tests.unit.storage_node.reading import read
from tests.unit.storage_node.seven_nodes import SevenNodes
from tests.unit.volume.quorum_model import quorum_set
from volume.ids import Lsn, SegmentId

PAGES: Final = range(1, 31)
LATENCY_S: Final = 0.005


class AgedGroup(SevenNodes):
    """Each node flushes at other LSNs, as real ones do, so no two have the same layers."""

    def __init__(self, seed: int = 1) -> None:
        super().__init__(seed)
        self.voters = list("abcdef")
        self.epoch = 1
        self.written = Counter[str]()
        """The bytes of layers that each node has synced."""

    async def start_node(self, name: str) -> StorageNode:
        def on_durable(path: str, data: bytes) -> None:
            self.written[name] += len(data) if path.endswith(".layer") else 0

        self.disks.setdefault(name, SimDisk(self.rng)).on_durable = on_durable
        return await super().start_node(name)

    async def age(self, rounds: int, names: Iterable[str] = ()) -> None:
        """Change every page in each round, and wait for compaction."""
        names = "".join(names or self.voters)
        for _ in range(rounds):
            for at, name in enumerate(names):
                await self.append(*PAGES[at :: len(names)], to=names)
                await self.nodes[name].flusher.flush(self.segment(name))
                self.segment(name).retention.read_floor = self.log.end
            await asyncio.sleep(0.3)
        await asyncio.sleep(40)

    async def until(self, condition: Callable[[], object], within_s: float = 30.0) -> None:
        await wait_until_async(condition, within_s, 0.02)

    def limit_disk(self, name: str, free_bytes: int) -> None:
        disk = self.disks[name]
        disk._capacity += free_bytes - disk.free_bytes()

    def current(self, name: str) -> list[LayerInfo]:
        segment = self.segment(name)
        return list(segment.layers.seen_at(NEWEST, segment.chain.timeline))

    def current_bytes(self, name: str) -> int:
        return sum(info.size_bytes for info in self.current(name))

    async def begin_replacing(self, old: str, new: str) -> None:
        if new not in self.nodes:
            await self.start_node(new)
        self.epoch += 1
        members = quorum_set(" ".join(self.voters).replace(old, f"{old}+{new}"), self.epoch)
        await self.tell(members, "".join(self.voters))
        await self.nodes[new].create_segment(VOLUME, SegmentId(GROUP, self.voters.index(old)), members)

    async def finish_replacing(self, old: str, new: str) -> None:
        """Give the vote as the control plane does: once the replacement has all log."""
        await self.until(lambda: self.is_filled(new), 600)
        self.voters[self.voters.index(old)] = new
        self.epoch += 1
        await self.tell(quorum_set(" ".join(self.voters), self.epoch), "".join(self.voters))
        await self.nodes[old].drop_segment(VOLUME, GROUP, self.epoch)

    async def replace(self, old: str, new: str) -> None:
        await self.begin_replacing(old, new)
        await self.finish_replacing(old, new)

    def has_history(self, name: str) -> bool:
        return self.segment(name).failed is None and self.segment(name).layers.retains(Lsn(1))

    def check_at(self, name: str, lsn: int) -> None:
        for page in PAGES[::7]:
            assert read(self.segment(name), page, lsn, 0) == self.log.page_at(page, lsn)

    def check_history(self, name: str) -> None:
        self.check(name)
        for lsn in range(1, self.log.end, self.log.end // 20):
            self.check_at(name, lsn)
        segment = self.segment(name)
        files = [it for it in self.disks[name].list(segment.folder) if it.endswith(".layer")]
        assert all(map(segment.layers.folder.has, files)), "no staged file is left over"


def with_group(work: Callable[[AgedGroup], Awaitable[None]], rounds: int, seed: int = 1) -> None:
    async def main() -> None:
        group = AgedGroup(seed)
        await group.start()
        await group.age(rounds)
        group.network.faults.latency_s = LATENCY_S, LATENCY_S
        await work(group)
        await group.stop()

    with replaced({server: {"LAYER_CHUNK_BYTES": 256}}):
        run(main(), limit_s=None)
