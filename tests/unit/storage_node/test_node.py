"""A storage node on a failing disk keeps what it has acknowledged, and acknowledges nothing once the disk has
failed.
"""

import asyncio
import random
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage_node.compaction.planning import Plan
from storage_node.layers.coverage import NEWEST
from storage_node.log import hot_log
from storage_node.node import StorageNode
from storage_node.segment.condition import SegmentHealth
from storage_node.store import flusher, layer_changes, segment_host
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.images import image_of
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog, framed
from tests.unit.storage_node.reading import reach_of
from tests.unit.storage_node.single_node import (
    EPOCH_ONE,
    MEMBERSHIP,
    append_pages,
    check_pages,
    new_node,
    with_node,
)
from tests.unit.volume.quorum_model import quorum_set
from volume.errors import (
    CorruptPage,
    CorruptRecord,
    InvalidRequest,
    SegmentFailed,
    StaleEpoch,
    StaleMembership,
    StaleTimeline,
    UnknownSegment,
    VolumeBusy,
)
from volume.frame import encode_frame, read_header
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.limits import LEASE_S, PIN_S
from volume.quorum_set import Member, QuorumSet
from volume.redo_record import encode_record

_NONE = Epoch(0)


@settings(max_examples=40, deadline=None)
@given(
    st.lists(
        st.tuples(st.lists(st.integers(1, 4), min_size=1, max_size=3), st.booleans()), min_size=1, max_size=6
    ),
    st.integers(0, 999),
)
def test_acknowledged_log_survives_a_power_cut(batches: list[tuple[list[int], bool]], seed: int) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = node.host.segment(VOLUME, GROUP)
        for pages, flush in batches:
            segment = await append_pages(node, log, pages)
            assert segment.chain.durable_scl == log.end, "acknowledged as soon as it is synced"
            if flush:
                await segment.flush()
                node.host.log.release(node.flusher.released_lsn)
        acknowledged = segment.chain.durable_scl
        for found in (disk.durable_copy(), disk.crash()):
            again = new_node(found)
            await again.open()
            opened = again.host.segment(VOLUME, GROUP)
            assert opened.chain.durable_scl == acknowledged
            check_pages(opened, log, acknowledged)

    with_node(work, seed)


@pytest.mark.parametrize(
    ("nodes", "vdl", "state"),
    [("n", 2, "failed"), ("n", 1, "behind"), ("n b c", 2, "behind"), ("n b c d e f", 2, "behind")],
)
def test_the_only_copy_fails_if_its_hot_log_has_lost_acknowledged_log(nodes, vdl, state, monkeypatch) -> None:
    slots = 6 // len(nodes.split())
    members = tuple(
        Member(first, node, f"{node}:1", "az1", more_slots=tuple(range(first + 1, first + slots)))
        for first, node in zip(range(0, 6, slots), nodes.split(), strict=True)
    )
    monkeypatch.setattr("tests.unit.storage_node.single_node.MEMBERSHIP", QuorumSet(1, members))

    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        first, _, third = (framed([log.write(page)], EPOCH_ONE, vdl) for page in (1, 2, 3))
        await node.host.sync_segments(
            await node.append(VOLUME, EPOCH_ONE, [first, third], LSN_ZERO, LSN_ZERO)
        )
        await (again := new_node(disk.crash())).open()
        assert again.host.segment(VOLUME, GROUP).state == state

    with_node(work)


@pytest.mark.parametrize("fault", ["full", "broken"])
def test_a_failed_disk_acknowledges_nothing_and_says_why(fault: str) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1, 2])
        acknowledged = segment.chain.durable_scl
        setattr(disk.faults, fault, True)
        await append_pages(node, log, [1])
        assert segment.failed is not None and segment.failed.startswith("hot log: ")
        assert segment.chain.durable_scl == acknowledged
        other = node.host.segment(VOLUME, GroupId(1))
        assert other.failed is not None, "all segments share the one log"
        setattr(disk.faults, fault, False)
        await append_pages(node, log, [1])
        assert segment.chain.durable_scl == acknowledged, "what a failed sync left is unknown: never again"

    disk = with_node(work, groups=2)

    async def reopened() -> None:
        again = new_node(disk.durable_copy())
        await again.open()
        assert again.host.segment(VOLUME, GROUP).chain.durable_scl >= 2

    run(reopened())


def test_a_writer_that_goes_away_leaves_no_frame_unnoted() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        disk.faults.sync_s = (1.0, 1.0)
        appending = asyncio.create_task(append_pages(node, log, [1]))
        await asyncio.sleep(0.5)
        appending.cancel()
        await asyncio.sleep(2)
        assert node.host.segment(VOLUME, GROUP).chain.durable_scl == log.end

    with_node(work)


@pytest.mark.parametrize(
    ("why", "epoch", "refused"),
    [
        ("an older epoch", 0, StaleEpoch),
        ("an epoch whose timeline is not here", 2, StaleTimeline),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_append_is_refused(why: str, epoch: int, refused: type[Exception]) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        with pytest.raises(refused):
            await node.append(VOLUME, Epoch(epoch), [framed([log.write(1)])], LSN_ZERO, LSN_ZERO)
        assert node.host.segment(VOLUME, GROUP).chain.scl == 0

    with_node(work)


@pytest.mark.parametrize(
    ("why", "volume", "group"),
    [("a volume that is not here", 8, 0), ("a group that is not here", 7, 5)],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_log_of_a_segment_that_is_not_here_is_not_taken_and_the_others_are(
    why: str, volume: int, group: int
) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        header, frame = framed([log.write(1)])
        foreign = (header._replace(volume=VolumeId(volume), group=GroupId(group)), frame)
        assert await node.append(VolumeId(volume), EPOCH_ONE, [foreign], LSN_ZERO, LSN_ZERO) == []
        segment = node.host.segment(VOLUME, GROUP)
        assert (segment.chain.scl, node.host.log.bytes_appended) == (0, 0)
        if volume == VOLUME:
            own = framed(log.records)
            assert await node.append(VOLUME, EPOCH_ONE, [foreign, own], LSN_ZERO, LSN_ZERO) == [segment]
            assert segment.chain.durable_scl == 0
            await node.host.sync_segments([segment])
            assert segment.chain.durable_scl == 1

    with_node(work)


def test_a_frame_of_another_volume_is_refused() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        header, frame = framed([log.write(1)])
        with pytest.raises(CorruptRecord, match="a frame of volume 9"):
            await node.append(
                VOLUME, EPOCH_ONE, [(header._replace(volume=VolumeId(9)), frame)], LSN_ZERO, LSN_ZERO
            )

    with_node(work)


def test_a_vdl_of_another_epoch_is_ignored() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await append_pages(node, log, [1, 1], vdl=1)
        await node.append(VOLUME, Epoch(2), [], Lsn(9), Lsn(9))
        segment = node.host.segment(VOLUME, GROUP)
        assert (segment.chain.known_vdl, segment.retention.read_floor) == (1, 1)

    with_node(work)


def test_a_directory_serves_one_node() -> None:
    disk = with_node(lambda *_: asyncio.sleep(0))

    async def main() -> None:
        with pytest.raises(CorruptRecord, match="belongs to 'sixfold storage node n'"):
            await new_node(disk.kill(), "other").open()

    run(main())


def test_creating_a_segment_again_changes_nothing_and_a_newer_membership_does() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await append_pages(node, log, [1])
        segment, id = node.host.segment(VOLUME, GROUP), SegmentId(GROUP, 0)
        await node.create_segment(VOLUME, id, quorum_set("n b c d e g"))
        assert (node.host.segment(VOLUME, GROUP), segment.group_slot.membership) == (segment, MEMBERSHIP)
        newer = quorum_set("n b c d e f+g", epoch=2)
        await node.create_segment(VOLUME, id, newer)
        assert (node.host.segment(VOLUME, GROUP), segment.group_slot.membership, segment.chain.scl) == (
            segment,
            newer,
            1,
        )

    with_node(work)


# Creating and dropping segments


def test_a_created_segment_is_durable() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        membership = quorum_set("a b c d e f+n", epoch=4)
        await node.create_segment(VOLUME, SegmentId(GroupId(1), 5), membership)
        again = new_node(disk.durable_copy())
        await again.open()
        segment = again.host.segment(VOLUME, GroupId(1))
        assert (segment.id, segment.group_slot.membership, segment.state) == (
            SegmentId(GroupId(1), 5),
            membership,
            "filling",
        )

    with_node(work)


def test_files_of_an_earlier_segment_are_removed() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        disk.open("segments/7-1/delta-0-9-77.layer", create=True).append(b"of another time")
        await node.create_segment(VOLUME, SegmentId(GroupId(1), 0), MEMBERSHIP)
        assert disk.list("segments/7-1") == ["manifest"]

    with_node(work)


def test_on_a_broken_disk_no_segment_is_made() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        disk.open("segments/7-1/delta-0-9-77.layer", create=True).append(b"of another time")
        disk.faults.broken = True
        for group in (1, 2):
            with pytest.raises(SegmentFailed, match="Errno 5"):
                await node.create_segment(VOLUME, SegmentId(GroupId(group), 0), MEMBERSHIP)
        assert set(node.host.segments) == {(VOLUME, GROUP)}

    with_node(work)


def test_a_former_member_is_dropped_permanently() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1])
        await segment.flush()
        await node.drop_segment(VOLUME, GROUP, 2)
        await node.drop_segment(VOLUME, GROUP, 2)
        with pytest.raises(UnknownSegment):
            node.host.segment(VOLUME, GROUP)
        with pytest.raises(SegmentFailed, match="was dropped"):
            segment.check()  # for callers that still have the object
        again = new_node(disk.durable_copy())
        await again.open()
        assert again.host.segments == {}

    with_node(work)


def test_a_request_to_drop_a_member_is_refused() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = node.host.segment(VOLUME, GROUP)
        await segment.join(quorum_set("n b c d e f", epoch=3), _NONE)
        with pytest.raises(StaleMembership, match="drop pg0/a in membership epoch 2: it is 3"):
            await node.drop_segment(VOLUME, GROUP, 2)
        with pytest.raises(InvalidRequest, match="it is a member in epoch 3"):
            await node.drop_segment(VOLUME, GROUP, 3)
        await segment.join(quorum_set("g b c d e f", epoch=4), _NONE)
        await node.drop_segment(VOLUME, GROUP, 4)
        assert node.host.segments == {}

    with_node(work)


def test_a_segment_dropped_while_a_peer_copies_it_leaves_nothing_and_its_names_may_come_again() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1, 2])
        await segment.flush()
        layers = disk.list("segments/7-0")
        release = segment.layers.folder.hold([info.name for info in segment.layers.layers])
        segment.layers.folder.create("copied-of-another-time.layer")
        await node.drop_segment(VOLUME, GROUP, 2)
        assert disk.list("segments/7-0") == []
        await node.create_segment(VOLUME, SegmentId(GROUP, 0), MEMBERSHIP)
        new = node.host.segment(VOLUME, GROUP)
        await new.promise(EPOCH_ONE)
        await new.install(log.timeline, LSN_ZERO)
        for record in log.records:
            await node.host.sync_segments(
                await node.append(VOLUME, EPOCH_ONE, [framed([record])], LSN_ZERO, LSN_ZERO)
            )
        await new.flush()
        assert disk.list("segments/7-0") == layers
        release()
        assert disk.list("segments/7-0") == layers
        check_pages(new, log, log.end)

    with_node(work)


@pytest.mark.parametrize("how", ["its disk failed meanwhile", "its manifest was damaged"])
def test_dropping_a_segment_that_is_not_there_removes_what_it_has_left(how: str) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1, 2])
        await segment.flush()
        if how == "its manifest was damaged":
            disk.flip_bit("segments/7-0/manifest")
            disk = disk.kill()
            node = new_node(disk)
            await node.open()
        disk.faults.broken = True
        with pytest.raises(SegmentFailed, match="simulated I/O error"):
            await node.drop_segment(VOLUME, GROUP, 2)
        disk.faults.broken = False
        assert node.host.segments == {}
        assert len(disk.list("segments/7-0")) == 2
        await node.drop_segment(VOLUME, GROUP, 2)
        assert disk.list("segments/7-0") == []
        assert not disk.durable_copy().exists("segments/7-0/manifest")

    with_node(work)


def test_a_dropped_segment_is_empty_when_it_is_created_again() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1, 2])
        await segment.flush()
        await node.drop_segment(VOLUME, GROUP, 2)
        await node.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("+n b c d e f", epoch=3))
        new = node.host.segment(VOLUME, GROUP)
        assert (new.chain.scl, new.chain.promised, new.layers.layers, new.state) == (0, 0, (), "filling")

    with_node(work)


@pytest.mark.parametrize(
    ("why", "words", "epoch", "slot"),
    [
        ("its node has another slot now", "a n c d e f", 3, 1),
        ("it has failed and was given up", "+n b c d e f", 3, 0),
        ("it has heard itself that it has another slot now", "a n c d e f", 2, 1),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_dropped_segment_cannot_return_in_an_old_membership(
    why: str, words: str, epoch: int, slot: int
) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1])
        if slot == 0:
            segment.condition.fail("its disk")
        await segment.join(quorum_set("a n c d e f" if slot else "n b c d e f", epoch=2), _NONE)
        # A member is not dropped in its own epoch, and an older epoch gives it no other slot.
        for stale in [1] if slot else [1, 2]:
            with pytest.raises(StaleMembership):
                await node.create_segment(VOLUME, SegmentId(GROUP, slot), quorum_set(words, stale))
        assert node.host.segment(VOLUME, GROUP) is segment
        await node.create_segment(VOLUME, SegmentId(GROUP, slot), quorum_set(words, epoch))
        new = node.host.segment(VOLUME, GROUP)
        assert new is not segment
        assert (new.id.slot, new.chain.scl, new.failed) == (slot, 0, None)

    with_node(work)


def test_a_segment_that_can_be_repaired_is_not_recreated() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1])
        segment.condition.fail("a bit flipped", SegmentHealth.CORRUPT)
        await node.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("n b c d e f", epoch=2))
        assert node.host.segment(VOLUME, GROUP) is segment
        assert segment.group_slot.membership.epoch == 2

    with_node(work)


def test_a_segment_that_can_be_repaired_still_can_when_its_flush_is_refused() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1])
        segment.condition.fail("a bit flipped", SegmentHealth.CORRUPT)
        await node.flusher.flush(segment)
        assert (segment.failed, segment.condition.health) == ("a bit flipped", SegmentHealth.CORRUPT)

    with_node(work)


def test_a_node_opens_without_a_segment_whose_manifest_is_corrupt_and_can_have_it_again() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await append_pages(node, log, [1, 2])
        disk.flip_bit("segments/7-0/manifest")
        again = new_node(disk.durable_copy())
        await again.open()
        assert list(again.host.segments) == [(VOLUME, GroupId(1))]
        await again.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("+n b c d e f", epoch=2))
        assert (again.host.segment(VOLUME, GROUP).chain.scl, again.host.segment(VOLUME, GROUP).state) == (
            0,
            "filling",
        )

    with_node(work, groups=2)


@pytest.mark.parametrize("late", ["a membership", "images", "a promise", "layers of a peer"])
@pytest.mark.parametrize("again", [False, True])
def test_work_that_was_in_progress_writes_nothing_for_a_segment_that_was_dropped(
    late: str, again: bool
) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1, 2], vdl=2)
        await segment.flush()
        wanted = Plan("images", segment.layers.layers, LSN_ZERO, log.end)
        with image_of(segment.layers, wanted, log.timeline) as image:
            await node.drop_segment(VOLUME, GROUP, 2)
        if again:
            await node.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("+n b c d e f", epoch=3))
        with pytest.raises(SegmentFailed, match="was dropped"):
            match late:
                case "a membership":
                    await node.host.join(segment, quorum_set("n b c d e f", epoch=9), Epoch(9))
                case "images":
                    await layer_changes.finish(segment, wanted, image)
                case "a promise":
                    await segment.promise(Epoch(9))
                case _:
                    await layer_changes.adopt(segment, {}, replace(reach_of(segment), complete=Lsn(99)))
        opened = new_node(disk.durable_copy())
        await opened.open()
        assert [segment.group_slot.membership.epoch for segment in opened.host.segments.values()] == (
            [3] if again else []
        )

    with_node(work)


def test_compaction_ends_when_the_layers_of_a_peer_take_the_place_of_its_own(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        for page in range(1, 5):
            segment = await append_pages(node, log, [page], vdl=page)
            await segment.flush()
        assert segment.planner.next_step(segment.chain) is not None

        async def take_over() -> None:
            assert await layer_changes.adopt(segment, {}, replace(reach_of(segment), complete=Lsn(99)))

        monkeypatch.setattr(node.compactor, "_sleep", take_over)
        await node.compactor.compact(segment)
        assert segment.failed is None
        assert segment.layers.layers == ()
        assert not [name for name in disk.list("segments/7-0") if name.endswith(".layer")]

    with_node(work)


@pytest.mark.parametrize("how", ["full", "damaged", "cancelled"])
def test_an_image_that_cannot_be_finished_leaves_no_file(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        for page in range(1, 5):
            segment = await append_pages(node, log, [page], vdl=page)
            await segment.flush()
        layers = disk.list("segments/7-0")

        async def meanwhile() -> None:
            assert disk.list("segments/7-0") != layers
            disk.faults.full = how == "full"
            if how == "damaged":
                raise CorruptPage("read page 1")
            if how == "cancelled":
                raise asyncio.CancelledError

        monkeypatch.setattr(node.compactor, "_sleep", meanwhile)
        await asyncio.gather(
            node.host.guard(segment, node.compactor.compact(segment)), return_exceptions=True
        )
        assert disk.list("segments/7-0") == layers
        expected = {"full": SegmentHealth.FULL, "damaged": SegmentHealth.CORRUPT}.get(
            how, SegmentHealth.HEALTHY
        )
        assert segment.condition.health is expected

    with_node(work)


def test_a_nearly_full_disk_keeps_its_free_space_for_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        for page in range(1, 5):
            segment = await append_pages(node, log, [page], vdl=page)
            await segment.flush()
        free = disk.free_bytes()
        size = sum(info.size_bytes for info in segment.layers.layers)
        for room, layers in ((free - size + 1, 4), (free - size, 5)):
            monkeypatch.setattr(segment_host, "LOG_RESERVE_BYTES", room)
            await node.compactor.compact(segment)
            assert (segment.state, len(segment.layers.layers)) == ("ok", layers)

    with_node(work)


@pytest.mark.parametrize("installed", [False, True])
def test_log_of_a_segment_that_was_there_before_does_not_keep_a_node_from_opening(installed: bool) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await append_pages(node, log, [1, 2])
        await node.drop_segment(VOLUME, GROUP, 2)
        await node.create_segment(VOLUME, SegmentId(GROUP, 0), quorum_set("+n b c d e f", epoch=3))
        log.truncate(1)
        if installed:
            await node.host.segment(VOLUME, GROUP).install(log.timeline, LSN_ZERO)
        again = new_node(disk.durable_copy())
        await again.open()
        # Valid log may be accepted, because a record is the same wherever it was stored.
        assert again.host.segment(VOLUME, GROUP).chain.scl == (1 if installed else 0)

    with_node(work)


def test_a_segment_half_created_is_asked_for_again_and_leaves_nothing() -> None:
    disk = SimDisk(random.Random(1))
    for name in ("delta-1.layer", "manifest.new"):
        disk.open(f"segments/7-0/{name}", create=True).append(b"of a crash")

    async def main() -> None:
        node = new_node(disk)
        await node.open()
        assert node.host.segments == {}
        assert disk.list("segments") == []

    run(main())


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in (
        (flusher, "_SEGMENT_FLUSH_BYTES", 300),
        (flusher, "_NODE_FLUSH_BYTES", 600),
        (flusher, "_HOT_LOG_FLUSH_BYTES", 1200),
        (hot_log, "_FILE_BYTES", 500),
    ):
        monkeypatch.setattr(module, name, value)


@pytest.mark.usefixtures("small_limits")
def test_the_background_flush_writes_layers_and_releases_the_hot_log() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        node.gossip.run = lambda: asyncio.sleep(0)  # type: ignore[method-assign]
        node.start()
        for turn in range(60):
            segment = await append_pages(node, log, [turn % 4 + 1, 1], vdl=log.end)
            await asyncio.sleep(0.15)
        assert (segment.layers.retained_from, len(segment.layers.layers) > 14) == (0, True), (
            "somebody may need it"
        )
        node.retention.set_window(VOLUME, NEWEST)
        await asyncio.sleep(PIN_S)
        kinds = [info.kind for info in segment.layers.layers]
        assert "image" in kinds and len(kinds) < 14
        assert node.host.log.size_bytes < 2500
        assert segment.state == "ok"
        check_pages(segment, log, log.end)
        await node.stop()
        again = new_node(disk.crash())
        await again.open()
        check_pages(again.host.segment(VOLUME, GROUP), log, log.end)

    with_node(work)


@pytest.mark.parametrize("is_shared", [False, True])
def test_the_hot_log_of_a_dropped_segment_is_removed(
    is_shared: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If another segment has frames in the same files, they are removed once the node is idle."""
    monkeypatch.setattr(hot_log, "_FILE_BYTES", 500)
    monkeypatch.setattr(flusher, "_IDLE_SURPLUS_BYTES", 1000)

    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        other, other_log = node.host.segment(VOLUME, GroupId(1)), GroupLog()
        for _ in range(10):
            await append_pages(node, log, [1, 2, 3])
            if is_shared:
                frame = encode_frame(
                    VOLUME, GroupId(1), EPOCH_ONE, [encode_record(other_log.write(1))], LSN_ZERO
                )
                await node.host.sync_segments(
                    await node.append(VOLUME, EPOCH_ONE, [(read_header(frame), frame)], 0, 0)
                )
        await node.drop_segment(VOLUME, GROUP, 2)
        assert (len(disk.list("hot")) > 1) == is_shared
        await node.flusher.flush_what_is_due()
        assert other.flushed_lsn == 0
        await asyncio.sleep(segment_host._IDLE_AFTER_S + 1)
        await node.flusher.flush_what_is_due()
        assert (len(disk.list("hot")), other.flushed_lsn) == (1, other_log.end)

    with_node(work, groups=2)


@pytest.mark.usefixtures("small_limits")
def test_a_full_disk_met_in_the_background_fails_its_segment() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        node.gossip.run = lambda: asyncio.sleep(0)  # type: ignore[method-assign]
        segment = await append_pages(node, log, [1, 2, 3, 4] * 4)
        node.start()
        disk.faults.full = True
        await asyncio.sleep(0.5)
        assert segment.failed is not None and segment.failed.startswith("write layer: ")
        await node.stop()

    with_node(work)


def test_a_node_whose_memory_is_full_makes_the_writer_wait_and_then_says_so(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(flusher, "_CHECK_EVERY_BYTES", 1)
    monkeypatch.setattr(flusher, "HOT_BYTES_MAX", 100)

    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment = await append_pages(node, log, [1, 1])
        with pytest.raises(VolumeBusy):
            await append_pages(node, log, [1])
        log.records.pop()
        log.lsn = Lsn(log.lsn - 1)
        waiting = asyncio.create_task(append_pages(node, log, [1]))
        await asyncio.sleep(1)
        assert not waiting.done()
        await segment.flush()
        node.host.memory_freed.set()
        await waiting
        assert segment.chain.durable_scl == log.end

    with_node(work)


def test_watchers_are_notified_of_log_from_peers() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        heard: list[Lsn] = []
        segment = node.host.segment(VOLUME, GROUP)
        unwatch = node.host.watch(lambda each: heard.append(each.chain.durable_scl))
        await node.host.take_from_peer(segment, [framed([log.write(1)])])
        await node.host.take_from_peer(segment, [framed(log.records)])
        unwatch()
        await node.host.take_from_peer(segment, [framed([log.write(1)])])
        assert heard == [1]

    with_node(work)


# Leases


def _lease_left_s(node: StorageNode, epoch: int) -> float:
    """Rounded to a hundredth, because the simulated disk takes some virtual time too."""
    return round(node.leases.left_s(VOLUME, Epoch(epoch)), 2)


def test_a_newer_writer_learns_how_long_the_older_one_may_read() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await asyncio.sleep(10)
        node.leases.grant(VOLUME, EPOCH_ONE)
        assert _lease_left_s(node, 2) == LEASE_S
        assert _lease_left_s(node, 1) == 0, "its own lease is none to wait for"
        await asyncio.sleep(0.75 * LEASE_S)
        assert _lease_left_s(node, 2) == 0.25 * LEASE_S
        node.leases.grant(VOLUME, EPOCH_ONE)
        assert _lease_left_s(node, 2) == LEASE_S
        await asyncio.sleep(2 * LEASE_S)
        assert _lease_left_s(node, 2) == 0
        assert node.leases.left_s(VolumeId(8), Epoch(2)) == 0, "of another volume nobody asked"

    with_node(work)


def test_a_short_lease_takes_nothing_from_a_longer_one() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        node.leases.grant(VOLUME, EPOCH_ONE, 1.0)
        assert _lease_left_s(node, 2) > LEASE_S - 1, "from before its start"
        await asyncio.sleep(10)
        node.leases.grant(VOLUME, EPOCH_ONE, 3.0)
        node.leases.grant(VOLUME, Epoch(2), 1.0)
        node.leases.take_over(VOLUME, 2.0)
        assert _lease_left_s(node, 3) == 3.0

    with_node(work)


def test_a_restarted_node_reports_that_it_does_not_know_its_leases() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await asyncio.sleep(10)
        again = new_node(disk.durable_copy())
        await again.open()
        assert _lease_left_s(again, 2) == LEASE_S
        await asyncio.sleep(0.25 * LEASE_S)
        assert _lease_left_s(again, 2) == 0.75 * LEASE_S
        again.leases.grant(VOLUME, Epoch(2))
        assert _lease_left_s(again, 2) == 0

    with_node(work)


def test_nothing_is_confirmed_to_a_writer_once_a_newer_one_is_promised() -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        await asyncio.sleep(10)
        await node.host.segment(VOLUME, GroupId(1)).promise(Epoch(2))
        with pytest.raises(StaleEpoch, match="heartbeat in epoch 1: epoch 2 is promised"):
            node.leases.grant(VOLUME, EPOCH_ONE)
        assert _lease_left_s(node, 2) == 0
        node.leases.grant(VOLUME, Epoch(2))
        assert _lease_left_s(node, 3) == LEASE_S

    with_node(work, groups=2)


def test_a_segment_that_must_not_flush_yet_keeps_no_other_from_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(disk: SimDisk, log: GroupLog, node: StorageNode) -> None:
        segment, other = node.host.segment(VOLUME, GROUP), node.host.segment(VOLUME, GroupId(1))
        first = log.timeline
        records = [log.write(1) for _ in range(10)]
        segment.offer(*framed(records))
        await node.flusher.flush(segment)
        await segment.install(first.annul(Epoch(2), Lsn(5), Lsn(100)), LSN_ZERO)
        await segment.install(first.annul(Epoch(3), Lsn(8), Lsn(110)), LSN_ZERO)
        segment.offer(*framed(records[5:8]))  # the layer there is reaches further
        frame = encode_frame(VOLUME, other.id.group, Epoch(1), [encode_record(records[0])], LSN_ZERO)
        other.offer(read_header(frame), frame)
        monkeypatch.setattr(flusher, "_NODE_FLUSH_BYTES", 1)
        assert segment.memory.size_bytes > other.memory.size_bytes
        for due in node.flusher._due():
            await node.flusher.flush(due)
        assert segment.memory.frames
        assert not other.memory.frames

    with_node(work, groups=2)
