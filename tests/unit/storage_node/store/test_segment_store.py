"""One segment on a disk: its manifest, its reads, its replies to peers, and its failures."""

import asyncio
import errno
import json
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage_node.compaction.planning import Plan
from storage_node.layers import delta_writing
from storage_node.segment import hot_pages
from storage_node.segment.chain import Chain
from storage_node.segment.condition import SegmentHealth
from storage_node.store import layer_changes, segment_reads
from storage_node.store.loading import load_segment
from storage_node.store.segment_reads import prepare_tail, report_tail
from storage_node.store.segment_store import SegmentStore
from tests.harness.waiting import wait_until_async
from tests.simulation.sim_disk import SimDisk, SimFile
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.images import image_of
from tests.unit.storage_node.log_model import GroupLog, cut, framed
from tests.unit.storage_node.reading import reach_of, read
from tests.unit.storage_node.single_store import (
    FOLDER,
    MEMBERSHIP,
    NODE,
    copy_layers,
    opened_store,
    with_store,
)
from tests.unit.volume.quorum_model import quorum_set
from volume import frame as frame_module
from volume import page_parts
from volume.errors import (
    CorruptRecord,
    LsnCollected,
    NotYetComplete,
    SegmentFailed,
    StaleEpoch,
    StaleMembership,
    StaleTimeline,
    UnknownFormat,
    UnknownSegment,
)
from volume.frame import split_frames
from volume.ids import LSN_ZERO, Epoch, Lsn
from volume.page import checksum

_MANIFEST = f"{FOLDER}/manifest"


def _says(store: SegmentStore) -> tuple[object, ...]:
    """Return the state that a manifest must restore."""
    chain = store.chain
    return (
        (store.volume, store.id, store.group_slot.node, store.group_slot.membership, store.flushed_lsn),
        (chain.promised, chain.timeline, chain.known_vdl, chain.scl),
        (store.layers.layers, store.layers.retained_from, store.state),
    )


def _synced(store: SegmentStore) -> None:
    store.chain.on_synced(store.chain.scl)


# The manifest


@settings(max_examples=40, deadline=None)
@given(st.integers(1, 5), st.integers(0, 3), st.integers(0, 9), st.integers(0, 3))
def test_a_manifest_survives_a_power_cut(writes: int, lost: int, vdl: int, promised_more: int) -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        for page in range(1, writes + 1):
            store.offer(*framed([log.write(page)]))
        await store.flush()
        log.truncate(max(0, writes - lost))
        await store.install(log.timeline, Lsn(min(vdl, max(0, writes - lost))))
        await store.promise(Epoch(2 + promised_more))
        for found in (disk.durable_copy(), disk.crash()):
            assert _says(await load_segment(found, NODE, FOLDER)) == _says(store)

    with_store(work)


def test_any_flipped_bit_of_a_manifest_is_refused() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        await store.promise(Epoch(2))
        content = disk.read_all(_MANIFEST)
        end = len(content.rstrip())
        for at in range(0, end, 3):
            damaged = bytearray(content)
            damaged[at] ^= 1 << at % 8
            other = SimDisk(random.Random(1))
            other.open(_MANIFEST, create=True).append(bytes(damaged))
            with pytest.raises(CorruptRecord):
                await load_segment(other, NODE, FOLDER)

    with_store(work)


@pytest.mark.parametrize(
    ("why", "content", "refused"),
    [
        ("an empty one", b"", CorruptRecord),
        ("one cut short", b'{"format": 1', CorruptRecord),
        ("one of another format", json.dumps({"format": 99}).encode(), UnknownFormat),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_manifest_is_refused(why: str, content: bytes, refused: type[Exception]) -> None:
    disk = SimDisk(random.Random(1))
    sealed = b"%s\n%08x\n" % (content, checksum(content)) if refused is UnknownFormat else content
    disk.open(_MANIFEST, create=True).append(sealed)

    async def main() -> None:
        with pytest.raises(refused, match="manifest"):
            await load_segment(disk, NODE, FOLDER)

    run(main())


def test_a_segment_whose_layer_is_gone_is_failed_and_says_which() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1)]))
        await store.flush()
        name = store.layers.layers[0].name
        disk.remove(f"{FOLDER}/{name}")
        loaded = await load_segment(disk, NODE, FOLDER)
        assert loaded.failed == f"layers missing or damaged: {name}"
        with pytest.raises(SegmentFailed, match=name):
            loaded.check()

    with_store(work)


@pytest.mark.parametrize("fault", ["full", "broken"])
@pytest.mark.parametrize("step", ["promise", "install", "flush"])
def test_a_disk_error_fails_the_segment(step: str, fault: str) -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1)]))
        _synced(store)
        before = disk.durable_copy().read_all(_MANIFEST)
        setattr(disk.faults, fault, True)
        log.truncate(1)

        async def attempt() -> None:
            match step:
                case "promise":
                    await store.promise(Epoch(5))
                case "install":
                    await store.install(log.timeline, LSN_ZERO)
                case _:
                    await store.flush()

        with pytest.raises((OSError, SegmentFailed)):
            await attempt()
        assert store.failed is not None
        assert store.failed.startswith(("write manifest: ", "write layer: "))
        setattr(disk.faults, fault, False)
        with pytest.raises(SegmentFailed):
            await attempt()
        assert disk.durable_copy().read_all(_MANIFEST) == before, "what was not told is not kept either"

    with_store(work)


@pytest.mark.parametrize("cancelled", [False, True])
def test_a_failed_flush_leaves_its_log_in_memory(cancelled: bool) -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1), log.write(2)]))
        disk.faults.slow_factor = 100.0
        flushing = asyncio.create_task(store.flush())
        await asyncio.sleep(0.001)
        store.offer(*framed([log.write(1)]))  # while the layer is being written
        if cancelled:
            flushing.cancel()
        disk.faults.broken = not cancelled
        await asyncio.gather(flushing, return_exceptions=True)
        disk.faults.broken = False
        _synced(store)
        assert (store.memory.last_lsn, store.flushed_lsn, store.layers.layers) == (log.end, 0, ())
        for page in (1, 2):
            assert read(store, page, log.end, log.end) == log.page_at(page, log.end)
        if cancelled:
            await store.flush()
            again = await load_segment(disk.durable_copy(), NODE, FOLDER)
            for page in (1, 2):
                assert read(again, page, log.end, log.end) == log.page_at(page, log.end)

    with_store(work)


def test_a_promise_is_durable_when_it_is_returned_and_kept_after_that() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        await store.promise(Epoch(4))
        loaded = await load_segment(disk.durable_copy(), NODE, FOLDER)
        with pytest.raises(StaleEpoch):
            await loaded.promise(Epoch(3))
        await loaded.promise(Epoch(4))

    with_store(work)


@pytest.mark.parametrize("change", ["promise", "install", "join"])
def test_a_change_is_durable_when_answered_even_if_its_first_caller_was_cancelled(change: str) -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1), log.write(2)]))
        log.truncate(1)

        async def ask() -> None:
            match change:
                case "promise":
                    await store.promise(Epoch(9))
                case "install":
                    await store.install(log.timeline, LSN_ZERO)
                case _:
                    await store.join(quorum_set("s1 s2 s3 s4 s5 s7", epoch=4), Epoch(9))

        disk.faults.slow_factor = 100.0
        first = asyncio.create_task(ask())
        await asyncio.sleep(0.001)
        assert not first.done()
        first.cancel()
        await ask()
        left = await load_segment(disk.durable_copy(), NODE, FOLDER)
        assert (left.chain.promised, left.chain.timeline) == (store.chain.promised, store.chain.timeline)
        assert left.group_slot.membership == store.group_slot.membership

    with_store(work)


def test_a_timeline_that_is_not_newer_changes_nothing() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1), log.write(1)]))
        old = log.timeline
        log.truncate(1)
        await store.install(log.timeline, LSN_ZERO)
        said = _says(store)
        await store.install(old, LSN_ZERO)
        assert _says(store) == said
        assert store.chain.scl == 1

    with_store(work)


# Reading

steps = st.one_of(
    st.tuples(st.just("write"), st.integers(1, 4), st.integers(1, 3)),
    st.tuples(st.just("write"), st.just(1), st.just(1)),
    st.tuples(st.sampled_from(["flush", "compact", "reload"]), st.integers(0, 50), st.just(0)),
    st.tuples(st.sampled_from(["truncate", "durable", "read", "read"]), st.integers(0, 3), st.just(0)),
)


class DrivenSegment:
    """A segment under random operations, with the model of its log."""

    def __init__(self, disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        self.disk, self.log, self.store = disk, log, store

    async def do(self, step: tuple[str, int, int]) -> None:
        chain, log, store = self.store.chain, self.log, self.store
        match step:
            case ("write", page, gap):
                store.offer(*framed([log.write(page, gap, cpl=True)], log.timeline.epoch))
                _synced(store)
            case ("flush", _, _):
                await store.flush()
            case ("durable", back, _):
                lsns = [LSN_ZERO, *(each.lsn for each in log.chain)]
                chain.known_vdl = max(chain.known_vdl, lsns[max(0, len(lsns) - 1 - back)])
            case ("truncate", back, _):
                above = [each.lsn for each in log.chain if each.lsn > chain.known_vdl]
                if above[-back:]:
                    log.truncate(above[-back:][0] - 1)
                    await store.install(log.timeline, chain.known_vdl)
                    _synced(store)
            case ("compact", floor, _):
                await self._compact(min(floor, chain.known_vdl))
            case ("reload", _, _):
                await self._reload()
            case _:
                self.check_reads()
                self.check_frames()

    async def _compact(self, floor: int) -> None:
        store = self.store
        store.retention.read_floor = Lsn(floor)
        if (wanted := store.planner.next_step(store.chain)) is not None:
            await _carry_out(store, wanted, self.log)

    async def _reload(self) -> None:
        """Simulate a crash: read the manifest back, and replay every frame from the hot log."""
        self.disk = self.disk.kill()
        self.store = await load_segment(self.disk, NODE, FOLDER)
        for record in self.log.records:
            self.store.offer(*framed([record], self.log.epoch_of[record.lsn]))
        _synced(self.store)

    def check_reads(self) -> None:
        store, log = self.store, self.log
        assert (store.state, store.chain.scl) == ("ok", log.end)
        for lsn in range(store.layers.retained_from, log.lsn + 2, 2):
            if log.timeline.counts(Lsn(lsn)):
                for page in range(1, 5):
                    assert read(store, page, lsn, LSN_ZERO) == log.page_at(page, lsn)

    def check_frames(self) -> None:
        """Check that a peer gets all log through repeated requests, from any position above our log's start."""
        store, log = self.store, self.log
        peer_at = [each.lsn for each in log.chain if each.lsn >= store.layers.log_start]
        for scl in [LSN_ZERO] * (store.layers.log_start == 0) + peer_at:
            peer = Chain(scl=scl, timeline=log.timeline)
            while True:
                blob, log_start = segment_reads.frames_after(store, peer.scl)
                assert log_start <= scl
                before = peer.scl
                for header, frame in split_frames(blob):
                    peer.offer(header, frame)
                if peer.scl == before:
                    break
            assert peer.scl == log.end
        if store.layers.log_start:
            assert segment_reads.frames_after(store, Lsn(store.layers.log_start - 1)) == (
                b"",
                store.layers.log_start,
            )

    def check_report(self) -> None:
        found = report_tail(self.store)
        vdl = self.store.chain.known_vdl
        reported = {lsn for first, last in found.runs for lsn in range(first, last + 1)}
        counted = {lsn for lsn in reported if self.log.timeline.counts(Lsn(lsn))}
        assert counted == {each.lsn for each in self.log.chain if each.lsn > vdl}
        assert set(found.cpls) == reported
        assert found.chain_base == max([0, *(each.lsn for each in self.log.chain if each.lsn <= vdl)])


@settings(max_examples=60, deadline=None)
@given(st.lists(steps, min_size=10, max_size=40))
def test_a_segment_reads_gossips_and_reports_its_log_after_any_operations(
    played: list[tuple[str, int, int]],
) -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        driven = DrivenSegment(disk, log, store)
        for step in played:
            await driven.do(step)
        driven.check_reads()
        driven.check_frames()
        driven.check_report()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(page_parts, "_RECORDS_BYTES_MAX", 200)
        patch.setattr(delta_writing, "_LONG_CHAIN", 3)
        patch.setattr(hot_pages, "_PAGES_MAX", 2)
        patch.setattr(segment_reads, "GOSSIP_REPLY_BYTES_MAX", 150)
        patch.setattr(frame_module, "FRAME_BYTES_MAX", 200)
        with_store(work)


def test_a_page_read_before_the_cut_is_not_remembered_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_parts, "_RECORDS_BYTES_MAX", 0)

    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1), log.write(1), log.write(1)]))
        assert read(store, 1, 3, LSN_ZERO) == log.page_at(1, 3)
        log.truncate(2)
        await store.install(log.timeline, LSN_ZERO)
        store.offer(*framed([log.write(1)], log.timeline.epoch))
        assert read(store, 1, log.lsn, LSN_ZERO) == log.page_at(1, log.lsn)

    with_store(work)


def test_pages_are_read_while_the_manifest_is_saved_after_a_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    """Their records are in memory and in the new layer then."""

    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        save, read_meanwhile = store.save, 0

        async def reading() -> None:
            nonlocal read_meanwhile
            for page in (1, 2):
                assert read(store, page, log.lsn, LSN_ZERO) == log.page_at(page, log.lsn)
                read_meanwhile += 1
            await save()

        monkeypatch.setattr(store, "save", reading)
        for _ in range(3):
            store.offer(*framed([log.write(1), log.write(2), log.write(1), log.write(1)]))
            await store.flush()
        assert read_meanwhile == 6

    with_store(work)


def test_a_segment_that_is_behind_or_has_collected_the_lsn_says_so() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1)]))
        with pytest.raises(NotYetComplete, match="complete to 0 of 1"):
            read(store, 1, 1, Lsn(1))  # accepted, but not yet synced
        _synced(store)
        assert read(store, 1, 1, Lsn(1)) == log.page_at(1, 1)
        store.layers.retained_from = Lsn(1)
        with pytest.raises(LsnCollected, match="kept from 1 on"):
            read(store, 1, LSN_ZERO, LSN_ZERO)

    with_store(work)


def test_a_gap_shows_in_the_state() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        first, second = log.write(1), log.write(1)
        store.offer(*framed([second]))
        assert store.state == "behind"
        store.offer(*framed([first]))
        assert store.state == "ok"

    with_store(work)


# Layers of a peer


@settings(max_examples=40, deadline=None)
@given(
    st.integers(1, 4),
    st.integers(0, 4),
    st.integers(0, 2),
    st.sampled_from(("same", "newer", "cut")),
    st.data(),
)
def test_corrupt_layers_are_replaced_by_a_peers(
    flushed: int, after: int, more: int, timeline: str, data: st.DataObject
) -> None:
    """All valid acknowledged log is restored, and the SCL is not lower than that."""

    async def work(disk: SimDisk, log: GroupLog, ours: SegmentStore) -> None:
        other = SimDisk(random.Random(2))
        peer = await opened_store(other, log)
        stores = (ours, peer)
        for turn in range(flushed):
            frame = framed([log.write(1), log.write(turn % 3 + 2)])
            for store in stores:
                store.offer(*frame)
            await ours.flush()
        for _ in range(after):
            frame = framed([log.write(1)])
            for store in stores:
                store.offer(*frame)
        acknowledged = ours.chain.scl
        ours.condition.fail("a bit flipped", SegmentHealth.CORRUPT)
        if timeline != "same":
            log.truncate(log.end if timeline == "newer" else log.chain[len(log.chain) // 2].lsn)
            await peer.install(log.timeline, LSN_ZERO)
        for _ in range(more):
            peer.offer(*framed([log.write(1)], log.timeline.epoch))
        await peer.flush()
        repaired = await layer_changes.repair(ours, await copy_layers(peer, other, ours), reach_of(peer))
        if not repaired:
            assert timeline == "cut", "only what was annulled makes it wait"
            assert ours.failed is not None
            return
        counted = max((each.lsn for each in log.chain if each.lsn <= acknowledged), default=LSN_ZERO)
        assert ours.failed is None
        assert counted <= ours.chain.scl <= log.end
        ours.chain.on_synced(ours.chain.scl)
        for page in range(1, 5):
            assert read(ours, page, ours.chain.scl, LSN_ZERO) == log.page_at(page, ours.chain.scl)

    with_store(work)


@pytest.mark.parametrize("mended", [False, True])
@pytest.mark.parametrize("why", ["its folder", "one of them"])
def test_a_peers_layers_change_nothing_if_one_cannot_be_fetched(
    why: str, mended: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def work(disk: SimDisk, log: GroupLog, peer: SegmentStore) -> None:
        other = SimDisk(random.Random(2))
        ours = await opened_store(other, log)
        for own in (True, True, mended):
            frame = framed([log.write(1), log.write(2)])
            for store in (ours, peer) if own else (peer,):
                store.offer(*frame)
            await ours.flush()
            await peer.flush()
        last = framed([log.write(3)])
        for store in (ours, peer) if mended else (peer,):
            store.offer(*last)
        await peer.flush()
        _synced(ours)
        if mended:
            ours.condition.fail("a bit flipped", SegmentHealth.CORRUPT)
        take = layer_changes.repair if mended else layer_changes.adopt
        before, files, frames = _says(ours), other.list(FOLDER), ours.memory.frames
        copied = await copy_layers(peer, disk, ours)
        assert len(copied) > 1

        def refuse(path: str, **_: bool) -> None:
            raise OSError(errno.EMFILE, "too many open files", path)

        with monkeypatch.context() as patch:
            if why == "its folder":
                patch.setattr(other, "sync_folder", refuse)
            else:
                opened = other.open
                patch.setattr(
                    other, "open", lambda path: (refuse if list(copied)[-1] in path else opened)(path)
                )
            with pytest.raises(OSError, match="too many open files"):
                await take(ours, copied, reach_of(peer))
        assert (_says(ours), other.list(FOLDER), ours.memory.frames) == (before, files, frames)
        for page in range(1, 4):
            assert read(ours, page, ours.chain.scl, LSN_ZERO) == log.page_at(page, ours.chain.scl)
        assert await take(ours, await copy_layers(peer, disk, ours), reach_of(peer))
        for page in range(1, 4):
            assert read(ours, page, log.end, log.end) == log.page_at(page, log.end)

    with_store(work)


def test_a_failed_manifest_write_for_a_peers_layers_fails_the_segment() -> None:
    async def work(disk: SimDisk, log: GroupLog, peer: SegmentStore) -> None:
        other = SimDisk(random.Random(2))
        ours = await opened_store(other, log)
        peer.offer(*framed([log.write(1)]))
        await peer.flush()
        copied = await copy_layers(peer, disk, ours)
        other.faults.full = True
        with pytest.raises(SegmentFailed):
            await layer_changes.adopt(ours, copied, reach_of(peer))
        assert (ours.condition.health, ours.chain.durable_scl) == (SegmentHealth.FULL, 0)

    with_store(work)


@pytest.mark.parametrize("fault", ["full", "broken"])
def test_corruption_is_not_repaired_once_the_disk_has_failed_as_well(fault: str) -> None:
    async def work(disk: SimDisk, log: GroupLog, peer: SegmentStore) -> None:
        other = SimDisk(random.Random(2))
        ours = await opened_store(other, log)
        frame = framed([log.write(1)])
        for store in (ours, peer):
            store.offer(*frame)
        await peer.flush()
        flushing = asyncio.create_task(ours.flush())
        await asyncio.sleep(0)
        ours.condition.fail("a bit flipped", SegmentHealth.CORRUPT)
        setattr(other.faults, fault, True)
        await asyncio.gather(flushing, return_exceptions=True)
        setattr(other.faults, fault, False)
        ours.condition.fail("another bit flipped", SegmentHealth.CORRUPT)
        assert ours.failed is not None
        assert ours.failed.startswith("write ")
        assert ours.condition.health is (SegmentHealth.FULL if fault == "full" else SegmentHealth.FAILED)
        assert not await layer_changes.repair(ours, await copy_layers(peer, disk, ours), reach_of(peer))
        assert ours.failed is not None

    with_store(work)


def test_a_segment_that_fails_while_it_is_repaired_stays_failed() -> None:
    async def work(disk: SimDisk, log: GroupLog, peer: SegmentStore) -> None:
        other = SimDisk(random.Random(2))
        ours = await opened_store(other, log)
        peer.offer(*framed([log.write(1)]))
        await peer.flush()
        ours.condition.fail("a bit flipped", SegmentHealth.CORRUPT)
        copied = await copy_layers(peer, disk, ours)
        repairing = asyncio.create_task(layer_changes.repair(ours, copied, reach_of(peer)))
        await asyncio.sleep(0)
        assert not repairing.done()
        ours.condition.fail("its hot log")
        assert not await repairing
        assert ours.failed == "its hot log"

    with_store(work)


@settings(max_examples=30, deadline=None)
@given(st.integers(1, 6), st.integers(0, 3), st.integers(0, 4))
def test_a_peers_layers_take_the_place_of_ours(flushes: int, own: int, held: int) -> None:
    async def work(disk: SimDisk, log: GroupLog, source: SegmentStore) -> None:
        other = SimDisk(random.Random(2))
        target = await opened_store(other, log)
        for turn in range(flushes):
            source.offer(*framed([log.write(1), log.write(turn % 3 + 2)]))
            await source.flush()
        for run_ in cut(log.records[: min(own, len(log.records) - 1)], [1]):
            target.offer(*framed(run_))
        newer = [log.write(1) for _ in range(held)]
        for record in newer:
            target.offer(*framed([record]))  # waits for the gap to close
        await layer_changes.adopt(target, await copy_layers(source, disk, target), reach_of(source))
        for store in (target, await load_segment(other.durable_copy(), NODE, FOLDER)):
            for record in newer:
                store.offer(*framed([record]))
            _synced(store)
            assert store.chain.scl == log.end
            for page in range(1, 5):
                assert read(store, page, log.lsn, log.end) == log.page_at(page, log.lsn)

    with_store(work)


def test_a_peers_layers_that_end_in_annulled_log_leave_the_chain_whole() -> None:
    async def work(disk: SimDisk, log: GroupLog, source: SegmentStore) -> None:
        target = await opened_store(SimDisk(random.Random(2)), log)
        source.offer(*framed([log.write(1), log.write(1), log.write(1)]))
        await source.flush()
        log.truncate(2)
        for store in (source, target):
            await store.install(log.timeline, LSN_ZERO)
        assert await layer_changes.adopt(target, await copy_layers(source, disk, target), reach_of(source))
        new = log.write(1)
        target.offer(*framed([new], log.timeline.epoch))
        assert target.chain.scl == new.lsn

    with_store(work)


@pytest.mark.parametrize("doing", ["flush", "adopt"])
def test_nothing_is_reported_durable_before_the_manifest_names_its_layers(doing: str) -> None:
    """At any time, a power cut would leave everything that was reported as durable."""

    async def work(disk: SimDisk, log: GroupLog, source: SegmentStore) -> None:
        other = SimDisk(random.Random(2))
        target = await opened_store(other, log)
        source.offer(*framed([log.write(1), log.write(2)]))
        await source.flush()
        other.faults.slow_factor = 100.0
        if doing == "adopt":
            copied = await copy_layers(source, disk, target)
            task = asyncio.create_task(layer_changes.adopt(target, copied, reach_of(source)))
        else:
            target.offer(*framed(log.records))
            task = asyncio.create_task(target.flush())
        looks = 0
        while not task.done():
            left = await load_segment(other.durable_copy(), NODE, FOLDER)
            assert target.chain.durable_scl <= left.chain.scl
            assert target.manifest.released_lsn <= left.flushed_lsn
            looks += 1
            await asyncio.sleep(0.01)
        assert looks > 5
        assert target.manifest.released_lsn == source.flushed_lsn

    with_store(work)


def test_log_of_a_new_timeline_is_taken_once_the_manifest_has_it() -> None:
    """Otherwise a power cut would leave log of a timeline that the segment does not know."""

    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1), log.write(2)]))
        log.truncate(1)
        new = framed([log.write(1)], log.timeline.epoch)
        disk.faults.slow_factor = 100.0
        task = asyncio.create_task(store.install(log.timeline, LSN_ZERO))
        await wait_until_async(lambda: store.chain.timeline == log.timeline, interval_s=0)
        refused = 0
        while not task.done():
            left = disk.durable_copy()
            try:
                store.offer(*new)
            except StaleTimeline:
                refused += 1
                await asyncio.sleep(0.01)
                continue
            assert (await load_segment(left, NODE, FOLDER)).chain.timeline == log.timeline
        assert refused > 1
        store.offer(*new)
        assert store.chain.scl == log.end

    with_store(work)


def test_a_copied_layer_that_is_missing_is_repaired_under_another_name() -> None:
    async def work(disk: SimDisk, log: GroupLog, peer: SegmentStore) -> None:
        own_disk = SimDisk(random.Random(2))
        ours = await opened_store(own_disk, log)
        peer.offer(*framed([log.write(1), log.write(2)]))
        await peer.flush()
        assert await layer_changes.adopt(ours, await copy_layers(peer, disk, ours), reach_of(peer))
        (info,) = ours.layers.layers
        own_disk.remove(f"{FOLDER}/{info.name}")
        again = await load_segment(own_disk, NODE, FOLDER)
        assert again.condition.health is SegmentHealth.CORRUPT
        assert await layer_changes.repair(again, await copy_layers(peer, disk, again), reach_of(peer))
        for page in (1, 2):
            assert read(again, page, log.end, log.end) == log.page_at(page, log.end)
        assert (await load_segment(own_disk.durable_copy(), NODE, FOLDER)).failed is None

    with_store(work)


def test_a_repaired_segment_knows_the_vdl_below_which_its_peer_has_no_log() -> None:
    async def work(disk: SimDisk, log: GroupLog, peer: SegmentStore) -> None:
        own_disk = SimDisk(random.Random(2))
        ours = await opened_store(own_disk, log)
        for _ in range(4):
            frame = framed([log.write(1), log.write(2)])
            for store in (ours, peer):
                store.offer(*frame)
                await store.flush()
        peer.chain.known_vdl = peer.retention.read_floor = log.end
        await _compact(peer, log)
        assert [info.kind for info in peer.layers.layers] == ["image"]
        ours.condition.fail("a bit flipped", SegmentHealth.CORRUPT)
        layers = await copy_layers(peer, disk, ours)
        assert await layer_changes.repair(ours, layers, reach_of(peer))
        assert (ours.chain.known_vdl, report_tail(ours).runs) == (log.end, [])
        loaded = await load_segment(own_disk.durable_copy(), NODE, FOLDER)
        assert loaded.chain.known_vdl == log.end

    with_store(work)


async def _compact(store: SegmentStore, log: GroupLog) -> None:
    while (wanted := store.planner.next_step(store.chain)) is not None:
        await _carry_out(store, wanted, log)


async def _carry_out(store: SegmentStore, wanted: Plan, log: GroupLog) -> None:
    if wanted.kind == "drop":
        await layer_changes.finish(store, wanted, None)
        return
    with image_of(store.layers, wanted, log.timeline) as image:
        await layer_changes.finish(store, wanted, image)


def test_a_tail_that_counts_again_and_comes_in_parts_is_read_and_reported() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        first = log.timeline
        records = [log.write(1) for _ in range(10)]
        for part in (records[:2], records[2:]):
            store.offer(*framed(part))
            await store.flush()
        # A recovery that reaches only this segment annuls 6 to 10. For the next recovery they are valid.
        await store.install(first.annul(Epoch(2), Lsn(5), Lsn(100)), LSN_ZERO)
        assert store.chain.scl == 5
        await store.install(first.annul(Epoch(3), Lsn(10), Lsn(110)), LSN_ZERO)
        for part in (records[5:8], records[8:]):
            store.offer(*framed(part))
            _synced(store)
            await store.flush()
            scl = store.chain.scl
            assert report_tail(store).runs == [(1, 10)]
            assert read(store, 1, scl, scl) == log.page_at(1, scl)
        assert store.flushed_lsn == 10

    with_store(work)


# Membership changes


def test_a_newer_membership_is_durable_when_acknowledged_and_an_older_one_is_refused() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        newer = quorum_set("s1 s2 s3 s4 s5 s7", epoch=5)
        assert await store.join(newer, Epoch(0))
        loaded = await load_segment(disk.durable_copy(), NODE, FOLDER)
        assert (loaded.group_slot.membership, store.group_slot.membership) == (newer, newer)
        with pytest.raises(StaleMembership, match="in membership epoch 4: it is 5"):
            await store.join(quorum_set("s1 s2 s3 s4 s5 s6", epoch=4), Epoch(0))
        assert not await store.join(newer, Epoch(0)), "known already"
        assert store.group_slot.membership == newer

    with_store(work)


def test_a_membership_carries_the_promises_of_the_group() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        assert not await store.join(MEMBERSHIP, Epoch(7)), "it is no newer membership"
        loaded = await load_segment(disk.durable_copy(), NODE, FOLDER)
        for each in (store, loaded):
            with pytest.raises(StaleEpoch):
                await each.promise(Epoch(6))
        await store.join(quorum_set("s1 s2 s3 s4 s5 s6", epoch=4), Epoch(2))
        assert store.chain.promised == 7, "an older one takes nothing back"

    with_store(work)


def test_a_disk_error_during_a_membership_change_fails_the_segment() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        disk.faults.broken = True
        with pytest.raises(SegmentFailed, match="write manifest"):
            await store.join(quorum_set("s1 s2 s3 s4 s5 s7", epoch=4), Epoch(0))
        assert store.failed is not None

    with_store(work)


@pytest.mark.parametrize(("epoch", "known"), [(2, False), (3, True), (4, True)])
def test_a_caller_with_an_older_membership_is_refused(epoch: int, known: bool) -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        if known:
            store.group_slot.check_epoch(epoch)
        else:
            with pytest.raises(StaleMembership, match=f"in membership epoch {epoch}: it is 3 now"):
                store.group_slot.check_epoch(epoch)

    with_store(work)


@pytest.mark.parametrize(
    ("why", "words", "state"),
    [
        ("it votes", "s1 s2 s3 s4 s5 s6", "ok"),
        ("another one is replaced", "s1 s2 s3 s4 s5 s6+s7", "ok"),
        ("it is replaced", "s1+s7 s2 s3 s4 s5 s6", "ok"),
        ("it is the replacement", "s7+s1 s2 s3 s4 s5 s6", "filling"),
        ("it is the replacement of one that is gone", "+s1 s2 s3 s4 s5 s6", "filling"),
        ("another one has its slot", "s7 s2 s3 s4 s5 s6", "removed"),
        ("its node votes in another slot", "s7 s1 s3 s4 s5 s6", "removed"),
        ("its node fills another slot", "s7 s2+s1 s3 s4 s5 s6", "removed"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_membership_determines_a_segments_state(why: str, words: str, state: str) -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        await store.join(quorum_set(words, epoch=4), Epoch(0))
        assert (store.state, store.group_slot.filling, store.group_slot.removed) == (
            state,
            state == "filling",
            state == "removed",
        )
        assert [peer.node for peer in store.group_slot.peers] == [
            m.node for m in store.group_slot.membership.members if m.node != "s1"
        ]

    with_store(work)


def test_a_removed_segment_refuses_everything_but_membership_changes() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1)]))
        log.truncate(1)
        await store.join(quorum_set("s7 s2 s3 s4 s5 s6", epoch=4), Epoch(0))
        for refused in (store.promise(Epoch(9)), store.install(log.timeline, LSN_ZERO), store.flush()):
            with pytest.raises(UnknownSegment, match="s1 is not a member in epoch 4"):
                await refused
        assert (store.chain.promised, store.chain.timeline.epoch, store.layers.layers) == (1, 1, ())
        assert await store.join(quorum_set("s7+s1 s2 s3 s4 s5 s6", epoch=5), Epoch(0)), "and it may come back"
        await store.promise(Epoch(9))

    with_store(work)


def test_a_reader_is_not_served_in_a_timeline_older_than_its_own() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.chain.check_timeline(Epoch(1))
        with pytest.raises(StaleTimeline, match="read in the timeline of epoch 2: the segment has that of 1"):
            store.chain.check_timeline(Epoch(2))
        log.truncate(0)
        await store.install(log.timeline, LSN_ZERO)
        store.chain.check_timeline(Epoch(2))
        store.chain.check_timeline(Epoch(1))  # a newer timeline includes no annulled record

    with_store(work)


def test_a_segment_that_is_erased_leaves_nothing_behind() -> None:
    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        store.offer(*framed([log.write(1)]))
        await store.flush()
        await layer_changes.erase(store)
        assert disk.list(FOLDER) == []
        for found in (disk.durable_copy(), disk.crash()):
            assert not found.exists(_MANIFEST)

    with_store(work)


def test_layers_are_read_once_for_repeated_reports_of_a_long_tail(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A large transaction has stopped halfway, so no VDL covers any of it.

    Recovery waits five seconds for each promise and then retries, and a retry must be faster than the first
    request.
    """
    read, reads, ours = SimFile.read, 0, None

    def counted(file: SimFile, offset: int, size: int) -> bytes:
        nonlocal reads
        reads += file._disk is ours
        return read(file, offset, size)

    async def work(disk: SimDisk, log: GroupLog, store: SegmentStore) -> None:
        nonlocal ours
        ours = disk
        for _ in range(5):
            store.offer(*framed([log.write(1) for _ in range(10)]))
            _synced(store)
            await store.flush()
        monkeypatch.setattr(SimFile, "read", counted)
        preparing = asyncio.create_task(prepare_tail(store))
        await asyncio.sleep(0)
        preparing.cancel()  # the caller has timed out
        await asyncio.gather(preparing, return_exceptions=True)
        of_one_layer = reads
        await prepare_tail(store)
        assert reads == 5 * of_one_layer
        for _ in range(3):
            told = report_tail(store)
            assert (told.runs, told.chain_base) == ([(1, 50)], LSN_ZERO)
        assert reads == 5 * of_one_layer
        # Later log is reported too.
        store.offer(*framed([log.write(1)]))
        await store.flush()
        assert report_tail(store).runs == [(1, 51)]

    with_store(work)
