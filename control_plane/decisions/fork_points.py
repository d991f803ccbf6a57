"""Where a fork of a volume begins, and which nodes hold it. Pure.

A fork begins at a read point of its source. That point must be durable, because a writer that opens the source later may
annul what is not durable. Segments need not promise anything for that, and the source's writer goes on meanwhile.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from control_plane.decisions.model import Group, Origin, Past, PlacedVolume, SlotHolder
from volume.commit_stamps import Neighbors, wall_us
from volume.errors import InvalidRequest, QuorumLost
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn
from volume.quorum import READ_QUORUM, WRITE_QUORUM
from volume.read_point import ReadPoint
from volume.recovery import SegmentTail, recover
from volume.redo_record import NO_COMMIT, Commit
from volume.timeline import EMPTY_TIMELINE, Timeline

SOURCE_ROOM: Final = 1 << 40
"""LSNs that the source may still allocate while its layers are linked into the fork: nothing there counts in the fork.
A writer that logs 100,000 records a second needs four months for them."""


ANY_LSN: Final = Lsn(2**63 - 1)
ANY_TIME: Final = 2**63 - 1


class Bound(NamedTuple):
    """A commit is wanted at or below this LSN, and not after this time (microseconds since 1970)."""

    lsn: Lsn
    time_us: int
    """Storage nodes take a commit stamp here. points.py finds the stamp for a time."""
    wants_next: bool = False
    """Also ask for the first commit after that stamp."""


@dataclass(frozen=True, slots=True)
class Found:
    """What a segment has at or below an LSN, and the segment's own state."""

    slot: int
    scl: Lsn
    timeline_epoch: Epoch
    promised: Epoch
    """The newest epoch that it had promised when it had looked up the rest."""
    commit: Commit
    """The last commit within the bound that ends in this group."""
    end: Lsn
    """The group's last record at or below the LSN."""
    retained: bool
    """Can pages be read as of the LSN?"""
    next_stamp: int | None = None
    """Of the first commit after the bound's time; 0 if there is none. None if not asked for, or from an older release."""


@dataclass(frozen=True, slots=True)
class Landing:
    """The commit that a time or an LSN stands for."""

    point: ReadPoint
    commit_us: int
    """That commit's stamp; 0: the volume has none."""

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


def volume_at(cluster: str, time_s: float, past: Iterable[Past]) -> str:
    """The volume that the cluster used at that time: the first one that it has left since, or its present one.

    So a time always means what clients saw then, even if the cluster was backtracked several times.
    """
    left_since = [each for each in past if each.cluster == cluster and time_s <= each.until_s]
    return min(left_since, key=lambda each: each.until_s).volume if left_since else cluster


def end_of_log(tails: Sequence[SegmentTail], groups: Sequence[GroupId]) -> LogEnd:
    """Raises QuorumLost."""
    newest = max((tail.timeline for tail in tails), key=lambda each: each.epoch, default=EMPTY_TIMELINE)
    found = recover(tails, groups, Epoch(newest.epoch + 1))
    runs = [(tail.group, run) for tail in tails for whole in tail.runs for run in newest.kept(*whole)]
    ends = {
        group: max(
            (min(last, found.vdl) for of, (first, last) in runs if of == group and first <= found.vdl),
            default=LSN_ZERO,
        )
        for group in groups
    }
    above = {group: end if end > found.known_vdl else LSN_ZERO for group, end in ends.items()}
    written = max([found.vdl, *(tail.scl for tail in tails), *(last for _, (_, last) in runs)])
    return LogEnd(found.vdl, newest, above, written)


def durable_point(end: LogEnd, found: Mapping[GroupId, Sequence[Found]]) -> ReadPoint | None:
    """The log's end as a read point that no writer can annul any more; None if it is not durable yet.

    `found`: what the segments have up to the end. They must be asked after the end is known. A group's last record is the
    highest one that the end or a segment names, since at least one of any three segments has what was durable before.

    The end is durable once four of six segments have it and had promised nothing to a newer writer. Whichever three
    segments such a writer asks, one of these four is among them. Raises QuorumLost.
    """
    ends: dict[GroupId, Lsn] = {}
    for group, answers in found.items():
        if len({each.slot for each in answers}) < READ_QUORUM:
            raise QuorumLost(
                f"only {len(answers)} segments of pg{group} are responding; {READ_QUORUM} are needed"
            )
        last = ends[group] = max([end.group_ends.get(group, LSN_ZERO), *(each.end for each in answers)])
        if last and len(complete(answers, last, end.timeline.epoch)) < WRITE_QUORUM:
            return None
    return ReadPoint(end.lsn, end.timeline.epoch, ends)


def complete(answers: Iterable[Found], end: Lsn, epoch: Epoch) -> list[Found]:
    """The answers of segments that have the group's log up to `end`, and have promised nothing to a newer writer."""
    return [each for each in answers if each.scl >= end and each.timeline_epoch == each.promised == epoch]


def last_commit(point: ReadPoint, found: Mapping[GroupId, Sequence[Found]]) -> Commit:
    """The newest commit known to segments that are complete up to the point."""
    return max(
        (
            each.commit
            for group, answers in found.items()
            for each in complete(answers, point.group_ends[group], point.timeline_epoch)
        ),
        default=NO_COMMIT,
    )


def neighbors(point: ReadPoint, found: Mapping[GroupId, Sequence[Found]]) -> Neighbors:
    """The commits on both sides of the stamp that the segments were asked for. Raises QuorumLost, InvalidRequest."""
    later: list[int] = []
    for group, answers in found.items():
        whole = complete(answers, point.group_ends[group], point.timeline_epoch)
        if not whole and point.group_ends[group]:
            raise QuorumLost(f"no segment of pg{group} with a complete log is responding")
        if whole and all(each.next_stamp is None for each in whole):
            raise InvalidRequest(
                "cannot find that time, because a clock has jumped: upgrade the storage nodes first"
            )
        later += (each.next_stamp for each in whole if each.next_stamp)
    return Neighbors(last_commit(point, found).time_us, min(later, default=0))


def is_retained(found: Mapping[GroupId, Sequence[Found]]) -> bool:
    """Can the moment be read at four of six segments of every group?"""
    return all(sum(each.retained for each in answers) >= WRITE_QUORUM for answers in found.values())


def origin_of(source: PlacedVolume, point: ReadPoint, end: LogEnd) -> Origin:
    """The fork's epochs are above the source's, and its LSNs above all that the source may write while it is made."""
    timeline = end.timeline
    allocated = max([end.written, *(up_to for _, up_to in timeline.annulled)])
    epoch = Epoch(max(source.epoch, timeline.epoch) + 1)
    return Origin(
        source.id,
        point.lsn,
        point.timeline_epoch,
        timeline.annul(epoch, point.lsn, Lsn(allocated + SOURCE_ROOM)),
    )


def members_of_fork(group: Group) -> tuple[SlotHolder, ...]:
    """The fork's members are the nodes that hold the source's group, since they can link its layers.

    A slot without a voter gets the node that is being filled for it. If it is not filled in time, the fork's segment is
    missing there, and is repaired."""
    holders = {member.slot: member for member in (*group.replacements, *group.voters)}
    return tuple(SlotHolder(slot, holder.node) for slot, holder in sorted(holders.items()))
