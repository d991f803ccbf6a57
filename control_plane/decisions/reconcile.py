"""Which segments must still be made: those in the metadata whose creation no node has confirmed."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from control_plane.decisions.model import Group, NodeId, PlacedVolume, SlotHolder


@dataclass(frozen=True, slots=True)
class CreateSegment:
    """Ask a node for a segment that the metadata lists and nobody has confirmed yet."""

    volume: PlacedVolume
    group: Group
    member: SlotHolder


def plan_segments(volumes: Iterable[PlacedVolume], answering: Collection[NodeId]) -> list[CreateSegment]:
    """Segments still to be made, on nodes that answer: of groups that cannot be written yet, and replacements."""
    return [
        CreateSegment(volume, group, member)
        for volume in volumes
        if not volume.is_being_prepared
        for group in volume.groups
        for member in group.members
        if group.may_be_made(member) and member.node in answering
    ]
