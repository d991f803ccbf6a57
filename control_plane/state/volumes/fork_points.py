"""Determines the read point at which a fork of a volume starts, and the nodes that hold the fork. Pure.

The read point must be durable, because a writer that opens the source later may annul log that is not.
Segments need not promise an epoch for that, and the source's writer continues in the meantime.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from control_plane.state.models.core import (
    Group,
    Members,
    NodeId,
    Origin,
    PlacedVolume,
    RetiredVolume,
    SlotHolder,
    shared_members,
)
from volume.commit_stamps import ANY_TIME as ANY_TIME
from volume.commit_stamps import Neighbors, wall_us
from volume.errors import InvalidRequest, QuorumLost
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn
from volume.quorum import WRITE_QUORUM
from volume.quorum_set import count_votes
from volume.read_point import ReadPoint
from volume.recovery import SegmentTail, check_read_quorum, recover
from volume.redo_record import NO_COMMIT, Commit
from volume.timeline import EMPTY_TIMELINE, Timeline

SOURCE_LSN_GAP: Final = 1 << 40
"""The LSNs that the source may still allocate while its layers are linked into the fork, which ignores them.

A writer that logs 100,000 records a second needs four months to use them up.
"""


ANY_LSN: Final = Lsn(2**63 - 1)

Voters = Mapping[GroupId, Members]


class Bound(NamedTuple):
    """The upper bounds of a search for a commit: an LSN, and a time in microseconds since 1970."""

    lsn: Lsn
    time_us: int
    """Storage nodes expect a commit stamp here. control_plane/volumes/restore_points.py finds the stamp for a time."""
    wants_next: bool = False
    """Also ask for the first commit after that stamp."""


@dataclass(slots=True)
class CommitLookup:
    """One segment's response to a commit search, with the segment's own state."""

    slot: int
    scl: Lsn
    timeline_epoch: Epoch
    promised: Epoch
    """The newest epoch that the segment had promised when it had finished the search."""
    commit: Commit
    """The last commit within the bound that ends in this group."""
    end: Lsn
    """The group's last record at or below the LSN."""
    retained: bool
    """Whether pages can still be read as of the LSN."""
    next_stamp: int | None = None
    """The stamp of the first commit after the bound's time, or 0 if there is none.

    None if it was not requested.
    """
    log_from: Lsn = ANY_LSN
    """The search has seen every commit of the group above this LSN. Below it, only those that end an image are left."""


@dataclass(frozen=True, slots=True)
class RestorePoint:
    """A restore point: the commit that a time or an LSN resolves to."""

    point: ReadPoint
    commit_us: int
    """That commit's stamp; 0 if the volume has no commit."""

    @property
    def time_us(self) -> int:
        """When that commit was made."""
        return wall_us(self.commit_us)


@dataclass(frozen=True, slots=True)
class LogEnd:
    """The last commit that a read quorum of every group knows of. It may not be durable yet."""

    lsn: Lsn
    timeline: Timeline
    """The newest timeline that any segment has."""
    group_ends: Mapping[GroupId, Lsn]
    """By group: its last record up to `lsn`, or 0 if that record was already known to be durable."""
    written: Lsn
    """No segment has reported log above this."""


def volume_at(cluster: str, time_s: float, past: Iterable[RetiredVolume]) -> str:
    """Return the volume that the cluster used at that time.

    That is the first one that it has left since, or else its current one. So a time always means what clients
    saw then, even if the cluster was backtracked several times.
    """
    left_since = [each for each in past if each.cluster == cluster and time_s <= each.until_s]
    return min(left_since, key=lambda each: each.until_s).volume if left_since else cluster


def end_of_log(tails: Sequence[SegmentTail], groups: Voters) -> LogEnd:
    """Compute the end of the log from the segments' tails. Raises QuorumLost."""
    newest = max((tail.timeline for tail in tails), key=lambda each: each.epoch, default=EMPTY_TIMELINE)
    found = recover(tails, groups, Epoch(newest.epoch + 1))
    runs = [(tail.group, run) for tail in tails for whole in tail.runs for run in newest.kept(*whole)]
    ends = dict.fromkeys(groups, LSN_ZERO)
    for group, (first, last) in runs:
        if first <= found.vdl:
            ends[group] = max(ends[group], min(last, found.vdl))
    above = {group: end if end > found.known_vdl else LSN_ZERO for group, end in ends.items()}
    written = max([found.vdl, *(tail.scl for tail in tails), *(last for _, (_, last) in runs)])
    return LogEnd(found.vdl, newest, above, written)


def durable_point(
    end: LogEnd, found: Mapping[GroupId, Sequence[CommitLookup]], voters: Voters
) -> ReadPoint | None:
    """Return the log's end as a read point that no writer can annul, or None if it is not durable yet.

    `found` holds what the segments have up to the end; they must be queried after the end is known. A group's
    last record is the highest one that the end or a segment names, since at least one of any three segments
    has everything that was durable before. The end is durable once four of six segments have it and have
    promised no epoch to a newer writer: any three segments that such a writer queries include one of these
    four. Raises QuorumLost.
    """
    ends: dict[GroupId, Lsn] = {}
    for group, responses in found.items():
        check_read_quorum(group, voters[group], {each.slot for each in responses})
        last = ends[group] = max([end.group_ends.get(group, LSN_ZERO), *(each.end for each in responses)])
        if last and not _is_write_quorum(voters[group], complete(responses, last, end.timeline.epoch)):
            return None
    return ReadPoint(end.lsn, end.timeline.epoch, ends)


def _is_write_quorum(voters: Members, responses: Iterable[CommitLookup]) -> bool:
    slots = {each.slot for each in responses}
    return count_votes(voters, lambda each: each.slot in slots) >= WRITE_QUORUM


def complete(responses: Iterable[CommitLookup], end: Lsn, epoch: Epoch) -> list[CommitLookup]:
    """Return the responses of segments that are complete up to `end` and have promised no newer epoch."""
    return [each for each in responses if each.scl >= end and each.timeline_epoch == each.promised == epoch]


def last_commit(point: ReadPoint, found: Mapping[GroupId, Sequence[CommitLookup]]) -> Commit:
    """The newest commit known to segments that are complete up to the point."""
    return max(
        (
            each.commit
            for group, responses in found.items()
            for each in complete(responses, point.group_ends[group], point.timeline_epoch)
        ),
        default=NO_COMMIT,
    )


def has_log_after(lsn: Lsn, point: ReadPoint, found: Mapping[GroupId, Sequence[CommitLookup]]) -> bool:
    """Has a segment of each group searched all its log from this LSN up to the point?

    Otherwise a later commit may be missing from the result: a pin keeps an old commit readable, but not the log after it.
    """
    return all(
        any(each.log_from <= lsn for each in complete(responses, end, point.timeline_epoch))
        for group, responses in found.items()
        if (end := point.group_ends[group]) > lsn
    )


def is_searched(point: ReadPoint, found: Mapping[GroupId, Sequence[CommitLookup]]) -> bool:
    """Has a segment of each group answered that is complete up to the point?"""
    return all(
        complete(responses, point.group_ends[group], point.timeline_epoch)
        for group, responses in found.items()
        if point.group_ends[group]
    )


def neighbors(point: ReadPoint, found: Mapping[GroupId, Sequence[CommitLookup]]) -> Neighbors:
    """Return the commits on both sides of the requested stamp. Raises QuorumLost or InvalidRequest."""
    later: list[int] = []
    for group, responses in found.items():
        whole = complete(responses, point.group_ends[group], point.timeline_epoch)
        if not whole and point.group_ends[group]:
            raise QuorumLost(f"no segment of pg{group} with a complete log is responding")
        if whole and all(each.next_stamp is None for each in whole):
            raise InvalidRequest(
                "cannot find that time, because a clock has jumped: upgrade the storage nodes first"
            )
        later += (each.next_stamp for each in whole if each.next_stamp)
    return Neighbors(last_commit(point, found).time_us, min(later, default=0))


def is_retained(found: Mapping[GroupId, Sequence[CommitLookup]], voters: Voters) -> bool:
    """Can the point in time be read at four of six segments of every group?"""
    return all(
        _is_write_quorum(voters[group], (it for it in responses if it.retained))
        for group, responses in found.items()
    )


def origin_of(source: PlacedVolume, point: ReadPoint, end: LogEnd) -> Origin:
    """Return the fork's origin.

    The fork's epochs are above the source's, and its LSNs are above any that the source may write while the
    fork is being created.
    """
    timeline = end.timeline
    allocated = max([end.written, *(up_to for _, up_to in timeline.annulled)])
    epoch = Epoch(max(source.epoch, timeline.epoch) + 1)
    return Origin(
        source.id,
        point.lsn,
        point.timeline_epoch,
        timeline.annul(epoch, point.lsn, Lsn(allocated + SOURCE_LSN_GAP)),
    )


def voting_slots(volume: PlacedVolume) -> dict[NodeId, dict[GroupId, int]]:
    """Return each node's slot in the groups in which it votes."""
    slots = defaultdict[NodeId, dict[GroupId, int]](dict)
    for alike in volume.placement.by_members:
        ids = [each.id for each in alike]
        for member in alike[0].voters:
            slots[member.node] |= dict.fromkeys(ids, member.slot)
    return dict(slots)


def groups_of_fork(source: PlacedVolume, point: ReadPoint) -> list[Group]:
    groups: list[Group] = []
    for alike in source.placement.by_members:
        members = shared_members(members_of_fork(alike[0]))
        groups += (Group(it.id, Epoch(1), members, inherited_end=point.group_ends[it.id]) for it in alike)
    return sorted(groups, key=lambda each: each.id)


def members_of_fork(group: Group) -> tuple[SlotHolder, ...]:
    """Return the fork's members: the nodes that hold the source's group, since they can link its layers.

    A slot without a voter gets the node that is being filled for it. If that node is not filled in time, the
    fork's segment is missing there, and is repaired.
    """
    holders = [*group.voters, *(each for each in group.replacements if group.voter_of(each.slot) is None)]
    taking_over = {slot: each.node for each in group.handovers for slot in each.slots}
    return tuple(
        SlotHolder(
            it.slot, it.node, more_slots=tuple(n for n in it.more_slots if taking_over.get(n) != it.node)
        )
        for it in sorted(holders, key=lambda each: each.slot)
    )
