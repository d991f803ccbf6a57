"""Prepares segments for the writer's log: each promises the epoch, installs the timeline, and reports its SCL."""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from volume.errors import StaleEpoch, VolumeError
from volume.ids import GroupId, Lsn
from volume.quorum_set import Member
from volume.timeline import Timeline
from volume_client.segment_calls import AskedSegment, SegmentCalls, TimelineInstalled
from volume_client.writing.durable_frontier import DurableFrontier


@dataclass(slots=True)
class JoinResult:
    """What the segments of one node have answered. It is valid until the next `await`."""

    scls: dict[GroupId, Lsn] = field(default_factory=dict)
    """The segments that accept the log."""
    refusals: dict[GroupId, VolumeError] = field(default_factory=dict)
    outdated: set[GroupId] = field(default_factory=set)
    """The groups whose membership has changed meanwhile, so the segment that responded may no longer be a member."""


async def join_segments(
    calls: SegmentCalls,
    node: str,
    address: str,
    groups: Iterable[GroupId],
    frontier: DurableFrontier,
    timeline: Timeline,
) -> JoinResult:
    """Ask the node's segments of these groups. Raises StaleEpoch; other errors become refusals."""
    result, promised = JoinResult(), list[AskedSegment]()
    asked = [
        AskedSegment(group, _at(address, member), frontier.groups[group].epoch, frontier.durable_end[group])
        for group in sorted(groups)
        if (member := frontier.groups[group].of(node)) is not None
    ]

    def on_reply(segment: AskedSegment, reply: object) -> None:
        if isinstance(reply, StaleEpoch):
            raise reply
        if isinstance(reply, VolumeError):
            result.refusals[segment.group] = reply
        elif isinstance(reply, TimelineInstalled):
            result.scls[segment.group] = reply.scl
        else:
            promised.append(segment)

    try:
        await calls.promise_all(asked, on_reply)
        await calls.install_all(timeline, frontier.vdl, promised, on_reply)
    except StaleEpoch:
        raise
    except VolumeError as error:
        result.refusals = {it.group: error for it in asked if it.group not in result.scls} | result.refusals
    for segment in asked:
        if frontier.groups[segment.group].epoch != segment.membership:
            result.outdated.add(segment.group)
            result.scls.pop(segment.group, None)
            result.refusals.pop(segment.group, None)
    return result


def _at(address: str, member: Member) -> Member:
    """After a node has moved, the memberships of some groups may still have its old address."""
    return member if member.address == address else replace(member, address=address)
