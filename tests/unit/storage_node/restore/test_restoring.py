"""Segments whose layers are still in a backup, on real nodes with simulated disks."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import astuple, replace

import pytest

from backup.chunks import Section
from backup.contents import BackupLayer
from backup.restore_plan import GroupRestorePlan
from runtime.objects.keyring import Keyring
from storage_node.node import StorageNode
from storage_node.restore.restoring import BackupOrigin
from storage_node.store.forking import SegmentOrigin
from tests.simulation.process import Process
from tests.simulation.sim_objects import SimObjects
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME, frame_of, framed
from tests.unit.storage_node.seven_nodes import SevenNodes
from tests.unit.volume.quorum_model import quorum_set
from volume.errors import ArchiveDamaged, StoreUnavailable
from volume.ids import Epoch, Lsn, PageNumber, SegmentId, VolumeId
from volume.page import checksum
from volume_client.reading.node_stream import NodeStream
from volume_client.reading.read_plan import GroupRead

_MEMBERS = quorum_set("a b c d e f")
_ALL = range(1, 31)


class RestoredGroup(SevenNodes):
    """A group that is backed up, dropped, and restored without its last two records."""

    def __init__(self) -> None:
        super().__init__()
        self.objects = SimObjects(self.rng)
        self.keyring = Keyring(None, lambda _: self.objects)
        self.client = self.network.host("client", Process("client"))

    async def restore(self) -> None:
        source, layers = self.segment("a").layers, []
        for info in source.layers:
            layers.append(BackupLayer(*astuple(info)[1:], *source.reader(info.name).edges()))
            self.objects.stored[layers[-1].parts[0]] = self.disks["a"].read_all(source.folder.path(info.name))
        sections = []
        for first in (55, 60, 65):
            data = self.objects.stored[f"log/{first}"] = frame_of(self.log.records[first : first + 5])
            sections.append(Section(f"log/{first}", 0, len(data), checksum(data)))
        self.log.truncate(68)
        restore_plan = GroupRestorePlan(tuple(layers), source.complete_lsn, self.log.end, tuple(sections))
        self.origin = BackupOrigin(self.objects.url, restore_plan, self.log.end, self.log.timeline)
        for name in "abcdef":
            await self.nodes[name].drop_segment(VOLUME, GROUP, 2)
        for slot, name in enumerate("abcdef"):
            assert await self.nodes[name].restorer.make(VOLUME, SegmentId(GROUP, slot), _MEMBERS, self.origin)

    async def ask(self, pages: range = _ALL, volume: VolumeId = VOLUME) -> None:
        stream, end = NodeStream(self.client, volume, Epoch(0), Epoch(2), "a:1"), self.log.end
        try:
            found = await stream.read(GroupRead(GROUP, list(map(PageNumber, pages)), end, end))
        finally:
            await stream.close()
        assert found == [self.log.page_at(page, end) for page in pages]

    async def until_fetched(self) -> None:
        await self.until(lambda: not any(each.layers.remote for each in self.a.host.segments.values()), 200)

    @property
    def a(self) -> StorageNode:
        return self.nodes["a"]


def _restored(work: Callable[[RestoredGroup], Awaitable[None]]) -> Callable[[], None]:
    async def main() -> None:
        group = RestoredGroup()
        await group.start()
        await group.restore()
        await work(group)
        await group.stop()

    return lambda: run(main())


@_restored
async def test_pages_are_read_before_and_after_the_fetch_and_across_crashes(group: RestoredGroup) -> None:
    await group.ask()
    await group.restart("a")
    await group.ask()
    assert len(group.segment("a").layers.remote) == 2
    await group.until(lambda: len(group.segment("a").layers.remote) < 2)
    await group.restart("a")
    await group.until_fetched()
    await asyncio.sleep(1)
    group.objects.stored.clear()
    await group.restart("a")
    group.check("a")


@_restored
async def test_log_scrub_and_compaction_do_not_need_the_backup(group: RestoredGroup) -> None:
    group.objects.faults.refused = 1.0
    for _ in range(5):
        frames = [framed([group.log.write(page)], 2) for page in (1, 31)]
        await group.a.host.sync_segments(
            await group.a.append(VOLUME, Epoch(2), frames, group.log.end, group.log.end)
        )
        await group.a.flusher.flush(group.segment("a"))
    group.a.scrub.start()
    await asyncio.sleep(35)
    assert (group.a.scrub.report.layers, group.a.scrub.report.found) == (6, [])
    await group.ask(range(31, 32))
    with pytest.raises(StoreUnavailable):
        await group.ask()
    group.objects.faults.refused = 0.0
    await group.until(lambda: group.segment("a").layers.backlog.deltas == 0, 200)
    group.check("a")


@_restored
async def test_a_fork_reads_from_the_backup_and_then_shares_the_files(group: RestoredGroup) -> None:
    fork, end = VolumeId(9), group.log.end
    origin = SegmentOrigin(VOLUME, end, end, Epoch(2), group.log.timeline.annul(Epoch(3), end, Lsn(1000)))
    await group.a.create_segment(fork, SegmentId(GROUP, 0), _MEMBERS, origin)
    await group.restart("a")
    await group.ask(volume=fork)
    await group.until_fetched()
    assert group.a.host.shared_bytes(GROUP)[fork, GROUP] == group.segment("a").layers.size_bytes


@_restored
async def test_a_replacement_is_filled_by_peers_that_still_fetch(group: RestoredGroup) -> None:
    await group.begin()
    await group.until(group.is_filled)
    assert all(group.segment(name).layers.remote for name in "abcdef")
    group.check("g")


@_restored
async def test_peers_give_what_they_have_fetched(group: RestoredGroup) -> None:
    await group.until(lambda: any(not group.segment(name).layers.remote for name in "abcdef"))
    group.objects.stored.clear()
    await group.until(lambda: not any(group.segment(name).layers.remote for name in "abcdef"))


@_restored
async def test_a_corrupt_layer_is_neither_served_nor_stored(group: RestoredGroup) -> None:
    name = group.origin.restore_plan.layers[0].parts[0]
    sound = group.objects.stored[name]
    group.objects.stored[name] = sound[:40] + b"wrong" + sound[45:]
    with pytest.raises(ArchiveDamaged):
        await group.ask()
    await asyncio.sleep(10)
    assert isinstance(group.a.fetcher.problems[group.segment("a")], ArchiveDamaged)
    assert len(group.segment("a").layers.remote) == 1
    group.objects.stored[name] = sound
    await group.ask()


@_restored
async def test_log_with_a_gap_makes_no_segment(group: RestoredGroup) -> None:
    restore_plan = group.origin.restore_plan
    for sections in (restore_plan.sections[::2], restore_plan.sections[:2]):
        origin = replace(group.origin, restore_plan=replace(restore_plan, sections=sections))
        with pytest.raises(ArchiveDamaged, match="lacks log"):
            await group.a.restorer.make(VolumeId(9), SegmentId(GROUP, 0), _MEMBERS, origin)
        assert not group.disks["a"].list("segments/9-0")
