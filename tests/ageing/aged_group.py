"""A protection group with a long history, on real storage nodes with simulated disks and a simulated network."""

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from storage_node.layers.coverage import NEWEST, LayerInfo
from storage_node.node import StorageNode
from storage_node.rpc import server
from storage_node.store import segment_reads
from storage_node.store.segment_store import SegmentStore
from tests.harness.waiting import wait_until_async
from tests.simulation.nodes import replaced
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import Network
from tests.simulation.virtual_loop import run
from volume.frame import encode_frame, read_header
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, PageNumber, SegmentId, VolumeId
from volume.page import ZERO_PAGE, checksum, pack_change, pack_page
from volume.quorum_set import Member, QuorumSet
from volume.redo_record import RedoRecord, encode_record
from volume.timeline import Timeline

VOLUME: Final = VolumeId(7)
GROUP: Final = GroupId(0)
TIMELINE: Final = Timeline(Epoch(1))

_PAGES: Final = [PageNumber(page) for page in range(1, 31)]
_LATENCY_S: Final = 0.005


class AgedGroup:
    """The nodes A to F. Each flushes at other LSNs, as real ones do, so no two have the same layers."""

    def __init__(self) -> None:
        self.rng = random.Random(1)
        self.network = Network(self.rng)
        self.nodes: dict[str, StorageNode] = {}
        self.disks = defaultdict[str, SimDisk](lambda: SimDisk(self.rng))
        self.voters = list("abcdef")
        self.end = LSN_ZERO
        self.written = Counter[str]()
        """The bytes of layers that each node has synced."""
        self._epoch = 0
        self._versions = {page: [(LSN_ZERO, ZERO_PAGE)] for page in _PAGES}

    async def start(self) -> None:
        members = self._next_membership()
        for slot, name in enumerate(self.voters):
            await (await self.start_node(name)).create_segment(VOLUME, SegmentId(GROUP, slot), members)
            await self.segment(name).install(TIMELINE, LSN_ZERO)

    async def start_node(self, name: str) -> StorageNode:
        def on_durable(path: str, data: bytes) -> None:
            self.written[name] += len(data) if path.endswith(".layer") else 0

        self.disks[name].on_durable, host = on_durable, self.network.host(name, Process(name))
        node = self.nodes[name] = StorageNode(name, "az1", self.disks[name], host, SimClock(), self.rng)
        await node.open()
        await host.serve(f"{name}:1", server.StorageService(node).handlers())
        node.start()
        return node

    async def stop_node(self, name: str) -> None:
        self.network.kill(name)
        await self.nodes.pop(name).stop()

    async def restart(self, name: str) -> None:
        await self.stop_node(name)
        self.disks[name] = self.disks[name].crash()
        await self.start_node(name)

    def segment(self, name: str) -> SegmentStore:
        return self.nodes[name].host.segment(VOLUME, GROUP)

    def _next_membership(self, *replacements: Member) -> QuorumSet:
        self._epoch += 1
        voters = [Member(slot, name, f"{name}:1", "az1") for slot, name in enumerate(self.voters)]
        return QuorumSet(self._epoch, tuple(sorted([*voters, *replacements], key=lambda each: each.slot)))

    async def _tell(self, members: QuorumSet) -> None:
        for name in self.voters:
            await self.nodes[name].host.join(self.segment(name), members, Epoch(0))

    def _change(self, page: PageNumber) -> bytes:
        """Return a frame that shifts the page's content, so that a missing or repeated record is detected."""
        (previous, before), lsn = self._versions[page][-1], Lsn(self.end + 1)
        after = lsn.to_bytes(8, "little") + before[:-8]
        payload = pack_change(before, after) if previous else pack_page(after)
        record = RedoRecord(lsn, self.end, previous, page, checksum(after), 0, payload)
        self._versions[page].append((lsn, after))
        self.end = lsn
        return encode_frame(VOLUME, GROUP, TIMELINE.epoch, [encode_record(record)], LSN_ZERO)

    async def append(self, pages: list[PageNumber], names: Iterable[str]) -> None:
        frames = [(read_header(frame), frame) for frame in map(self._change, pages)]
        for node in (self.nodes[name] for name in names):
            await node.host.sync_segments(
                await node.append(VOLUME, TIMELINE.epoch, frames, self.end, self.end)
            )

    async def age(self, rounds: int, names: Iterable[str] = ()) -> None:
        """Change every page in each round, and wait for compaction."""
        names = "".join(names or self.voters)
        for _ in range(rounds):
            for at, name in enumerate(names):
                await self.append(_PAGES[at :: len(names)], names)
                await self.nodes[name].flusher.flush(self.segment(name))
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
        slot = self.voters.index(old)
        await self._tell(members := self._next_membership(Member(slot, new, f"{new}:1", "az1", filling=True)))
        await self.nodes[new].create_segment(VOLUME, SegmentId(GROUP, slot), members)

    def is_filled(self, name: str = "g") -> bool:
        return self.segment(name).chain.durable_scl == self.end

    async def finish_replacing(self, old: str, new: str) -> None:
        """Give the vote as the control plane does: once the replacement has all log."""
        await self.until(lambda: self.is_filled(new), 600)
        self.voters[self.voters.index(old)] = new
        await self._tell(self._next_membership())
        await self.stop_node(old)

    async def replace(self, old: str, new: str) -> None:
        await self.begin_replacing(old, new)
        await self.finish_replacing(old, new)

    def has_history(self, name: str) -> bool:
        return self.segment(name).failed is None and self.segment(name).layers.retains(Lsn(1))

    def check_at(self, name: str, lsn: int) -> None:
        found = segment_reads.read_pages(self.segment(name), _PAGES, Lsn(lsn), LSN_ZERO).unpack(_PAGES)
        assert found == [max(it for it in self._versions[page] if it[0] <= lsn) for page in _PAGES]

    def check(self, name: str) -> None:
        assert (self.segment(name).failed, self.is_filled(name)) == (None, True)
        self.check_at(name, self.end)

    def check_history(self, name: str) -> None:
        self.check(name)
        for lsn in range(1, self.end, self.end // 20):
            self.check_at(name, lsn)
        segment = self.segment(name)
        files = [it for it in self.disks[name].list(segment.folder) if it.endswith(".layer")]
        assert all(map(segment.layers.folder.has, files)), "no staged file is left over"


def with_group(work: Callable[[AgedGroup], Awaitable[None]], rounds: int) -> None:
    async def main() -> None:
        group = AgedGroup()
        await group.start()
        await group.age(rounds)
        group.network.faults.latency_s = _LATENCY_S, _LATENCY_S
        await work(group)
        for name in list(group.nodes):
            await group.stop_node(name)
        assert not group.network.bugs

    with replaced({server: {"LAYER_CHUNK_BYTES": 256}}):
        run(main(), limit_s=None)
