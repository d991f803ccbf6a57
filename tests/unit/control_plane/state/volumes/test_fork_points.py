"""How a fork's start is determined from the segments' reports, while a writer continues."""

from dataclasses import replace

import pytest

from control_plane.state.models.core import Group, NodeId, PlacedVolume, Reason, SlotHolder
from control_plane.state.volumes.fork_points import (
    CommitLookup,
    durable_point,
    end_of_log,
    members_of_fork,
    origin_of,
)
from volume.errors import QuorumLost
from volume.ids import Epoch, GroupId, Lsn, VolumeId
from volume.recovery import SegmentTail
from volume.redo_record import NO_COMMIT
from volume.timeline import Timeline

GROUP, OTHER = GroupId(0), GroupId(1)
_SIX = tuple(SlotHolder(slot, NodeId(f"s{slot}")) for slot in range(6))
_ONE_GROUP, _TWO_GROUPS = {GROUP: _SIX}, {GROUP: _SIX, OTHER: _SIX}
THREE = Timeline(Epoch(3), ((Lsn(5), Lsn(7)),))


def _tail(slot: int, scl: int, group: GroupId = GROUP, known_vdl: int = 10) -> SegmentTail:
    """Return a tail of a group that has every record above 10. Transactions end at 12 and 15."""
    runs = ((Lsn(11), Lsn(scl)),) if scl > 10 else ()
    cpls = tuple(Lsn(lsn) for lsn in (12, 15) if lsn <= scl)
    return SegmentTail(group, slot, Lsn(scl), Lsn(known_vdl), THREE, runs, cpls, Lsn(10))


def _found(slot: int, end: int, *, scl: int = 99, epoch: int = 3, promised: int = 3) -> CommitLookup:
    return CommitLookup(slot, Lsn(scl), Epoch(epoch), Epoch(promised), NO_COMMIT, Lsn(end), retained=True)


@pytest.mark.parametrize(
    ("why", "tails", "lsn", "end"),
    [
        ("the last commit that anybody has", [_tail(0, 15), _tail(1, 12), _tail(2, 10)], 15, 15),
        ("a transaction that goes on is left out", [_tail(slot, 14) for slot in range(3)], 12, 12),
        ("nothing since", [_tail(slot, 10) for slot in range(3)], 10, 0),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_end_of_the_log(why: str, tails: list[SegmentTail], lsn: int, end: int) -> None:
    found = end_of_log(tails, _ONE_GROUP)
    assert (found.lsn, found.group_ends, found.timeline) == (lsn, {GROUP: end}, THREE)


def test_two_of_six_cannot_determine_the_end_of_the_log() -> None:
    for count in range(3):
        with pytest.raises(QuorumLost):
            end_of_log([_tail(slot, 15) for slot in range(count)], _ONE_GROUP)


@pytest.mark.parametrize(
    ("why", "found", "end"),
    [
        ("four have it", [_found(slot, 15, scl=15 if slot < 4 else 12) for slot in range(6)], 15),
        (
            "three have it: it may be annulled",
            [_found(slot, 15, scl=15 - slot // 3) for slot in range(6)],
            None,
        ),
        ("a newer writer asks", [_found(slot, 15, promised=3 + slot // 3) for slot in range(6)], None),
        ("it has asked two only", [_found(slot, 15, promised=3 + slot // 4) for slot in range(6)], 15),
        ("two know only an older timeline", [_found(slot, 15, epoch=3 - slot // 4) for slot in range(6)], 15),
        ("a new group, where nobody has a timeline", [_found(slot, 0, epoch=0) for slot in range(6)], 0),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_end_is_a_restore_point_once_no_writer_can_annul_it(
    why: str, found: list[CommitLookup], end: int | None
) -> None:
    log_end = replace(end_of_log([_tail(slot, 15) for slot in range(3)], _ONE_GROUP), group_ends={})
    point = durable_point(log_end, {GROUP: found}, _ONE_GROUP)
    assert (point.group_ends[GROUP] if point is not None else None) == end


def test_a_vdl_that_one_group_knows_is_looked_up_in_the_others() -> None:
    """This group was asked early, and has received log since, so its first response is incomplete."""
    late = [_tail(slot, 20, OTHER, known_vdl=20) for slot in range(3)]
    early = [_tail(slot, 10) for slot in range(3)]
    end = end_of_log([*early, *late], _TWO_GROUPS)
    assert (end.lsn, end.group_ends[GROUP]) == (20, 0)
    point = durable_point(
        end, {GROUP: [_found(s, 18) for s in range(4)], OTHER: [_found(s, 20) for s in range(4)]}, _TWO_GROUPS
    )
    assert point is not None and point.group_ends == {GROUP: 18, OTHER: 20}


def _volume(group: Group) -> PlacedVolume:
    return PlacedVolume(VolumeId(1), "main", 1 << 20, Epoch(4), "w", (group,))


def test_a_fork_counts_nothing_that_its_source_writes_after() -> None:
    end = end_of_log([_tail(slot, 15) for slot in range(3)], _ONE_GROUP)
    point = durable_point(end, {GROUP: [_found(slot, 15) for slot in range(4)]}, _ONE_GROUP)
    assert point is not None
    origin = origin_of(_volume(Group(GROUP, Epoch(1), ())), point, end)
    counts = origin.timeline.counts
    assert (origin.lsn, origin.timeline.epoch, origin.source_epoch) == (15, 5, 3)
    assert [lsn for lsn in range(1, 40) if counts(Lsn(lsn))] == [1, 2, 3, 4, 5, *range(8, 16)]
    assert not counts(Lsn(10**12))


def test_a_slots_voter_or_its_replacement_creates_the_forks_segment() -> None:
    six = tuple(SlotHolder(slot, NodeId(f"s{slot + 1}"), created=True) for slot in range(6))
    filling = SlotHolder(2, NodeId("s7"), reason=Reason.REPAIR)
    both = Group(GROUP, Epoch(1), (*six, filling))
    assert [member.node for member in members_of_fork(both)] == [member.node for member in six]
    without = tuple(member for member in both.members if member.node != "s3")
    found = members_of_fork(replace(both, members=without))
    assert [str(member.node) for member in found] == ["s1", "s2", "s7", "s4", "s5", "s6"]
    assert not any(member.created or member.filling for member in found)
