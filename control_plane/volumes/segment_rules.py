"""Finds the segments that must still be created: those in the metadata that no node has confirmed. Pure."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from control_plane.state.models.core import Group, NodeId, PlacedVolume, SlotHolder


@dataclass(frozen=True, slots=True)
class CreateSegment:
    """The step that asks a node to create a segment."""

    volume: PlacedVolume
    group: Group
    member: SlotHolder


def plan_segments(volumes: Iterable[PlacedVolume], answering: Collection[NodeId]) -> list[CreateSegment]:
    """Plan the missing segments on reachable nodes: replacements, and those of groups not yet writable."""
    return [
        CreateSegment(volume, group, member)
        for volume in volumes
        if not volume.is_restoring
        for group in volume.groups
        for member in group.members
        if group.may_be_created(member) and member.node in answering
    ]
