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
        for groups in volume.placement.unfinished
        if (
            missing := [
                it for it in groups[0].members if groups[0].may_be_created(it) and it.node in answering
            ]
        )
        for group in groups
        for member in missing
    ]
