"""Finds the segments in the metadata that no node has confirmed, and records confirmations. Pure."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import islice

from control_plane.state.models.core import Group, NodeId, PlacedVolume, SlotHolder, shared_members
from control_plane.state.rules import change_volume
from control_plane.state.state import State
from volume.ids import GroupId, VolumeId
from volume.quorum import WRITE_QUORUM


@dataclass(frozen=True, slots=True)
class CreateSegment:
    """The step that asks a node to create a segment."""

    volume: PlacedVolume
    group: Group
    member: SlotHolder


def plan_segments(
    volumes: Iterable[PlacedVolume], answering: Collection[NodeId], limit: int | None = None
) -> list[CreateSegment]:
    """Plan the missing segments on reachable nodes: replacements, and those of groups not yet writable."""
    steps = (
        CreateSegment(volume, group, member)
        for volume in volumes
        if not volume.is_restoring
        for groups in volume.placement.unfinished
        if (
            missing := [
                it for it in groups[0].members if groups[0].may_be_created(it) and it.node in answering
            ]
        )
        for group in groups
        for member in missing
    )
    return list(islice(steps, limit))


def without_quorum(volume: PlacedVolume, group: GroupId | None) -> list[list[Group]]:
    """Return this group or all groups, if they lack a write quorum of segments, in lists with the same members."""
    lists = volume.placement.unfinished if group is None else [[volume.groups[group]]]
    return [alike for alike in lists if alike[0].created_count < WRITE_QUORUM]


def mark_all_created(state: State, volume: VolumeId, node: NodeId, slots: Mapping[GroupId, int]) -> State:
    """Record that the node holds these slots' segments, where it is still their member.

    The volume is found by its id, since a fork may have been renamed in the meantime.
    """
    record = state.records.get(volume)
    if record is None or record.deleted:
        return state
    groups = list(record.volume.groups)
    marked: dict[tuple[int, int], tuple[SlotHolder, ...]] = {}  # by the old members and the slot
    for group, slot in slots.items():
        old = groups[group]
        if (members := marked.get((id(old.members), slot))) is None:
            members = marked[id(old.members), slot] = shared_members(
                tuple(
                    replace(it, created=True) if (it.slot, it.node) == (slot, node) else it
                    for it in old.members
                )
            )
        groups[group] = Group(group, old.membership_epoch, members, old.loss_accepted, old.inherited_end)
    return change_volume(state, volume, groups=tuple(groups))
