"""Describes a volume to its instances. Pure.

The version of a layout is a hash of its encoding, so it also holds at the next leader.
"""

from collections.abc import Mapping, Sequence
from hashlib import blake2b

from control_plane.probes.rpc_clients import member_messages
from control_plane.state.models.core import Group, Node, NodeId, PlacedVolume, Placement
from control_plane.state.state import State
from control_plane.state.volumes.ancestors import ancestors_of
from proto import control_pb2 as pb
from volume.read_point import Ancestor


def volume_message(state: State, volume: PlacedVolume, known_layout: bytes = b"") -> pb.Volume:
    """`known_layout` is the version that the instance has."""
    nodes, ancestors = {node.id: node for node in state.nodes}, ancestors_of(state, volume)
    message = pb.Volume(
        volume=volume.id,
        name=volume.name,
        epoch=volume.epoch,
        writer=volume.writer,
        segment_size=volume.segment_size,
        first_opened_us=volume.first_opened_us,
    )
    message.layout_version, layout = volume.placement.cached(
        "layout", [nodes, ancestors], lambda: _encode(volume.placement, nodes, ancestors)
    )
    if message.layout_version != known_layout:
        message.layout = layout
    return message


def _encode(
    placement: Placement, nodes: Mapping[NodeId, Node], ancestors: Sequence[Ancestor]
) -> tuple[bytes, bytes]:
    """Return the version, and the Layout."""
    memberships: list[bytes] = []
    membership_of = [0] * len(placement)
    for groups in placement.by_members:
        by_epoch: dict[int, int] = {}
        for group in groups:
            if group.membership_epoch not in by_epoch:
                by_epoch[group.membership_epoch] = len(memberships)
                memberships.append(_group_message(group, nodes).SerializeToString())
            membership_of[group.id] = by_epoch[group.membership_epoch]
    layout = pb.Layout(
        membership=memberships, membership_of=membership_of, ancestor=map(_ancestor_message, ancestors)
    ).SerializeToString()
    return blake2b(layout, digest_size=16).digest(), layout


def _group_message(group: Group, nodes: Mapping[NodeId, Node]) -> pb.Group:
    return pb.Group(membership_epoch=group.membership_epoch, member=member_messages(group, nodes))


def _ancestor_message(ancestor: Ancestor) -> pb.Ancestor:
    return pb.Ancestor(
        volume=ancestor.volume,
        first_opened_us=ancestor.first_opened_us,
        lsn=ancestor.point.lsn,
        timeline_epoch=ancestor.point.timeline_epoch,
        group=ancestor.point.group_ends.keys(),
        group_end=ancestor.point.group_ends.values(),
    )
