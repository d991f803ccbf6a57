"""Tracks which layer formats the other nodes can read, for rolling upgrades. Pure.

The members of a group copy layers from each other, so a segment writes a new format only if all members can read it,
replacements included. Nodes announce their newest format in each gossip message. Nothing is persisted: after a restart,
and with a new member, a segment writes the oldest format until all members have announced theirs.
"""

from collections.abc import Iterable

from storage_node.layers.layer_file import LAYER_FORMAT, PAGES_FORMAT
from storage_node.segment.group_slot import GroupMembership
from volume.errors import UnknownFormat


def _effective_format(announced: int) -> int:
    """Return the newest layer format of a node that has announced this number. Older releases announce none."""
    return max(announced, PAGES_FORMAT)


def check_can_copy(announced: int, formats: Iterable[int]) -> None:
    """Reject a node of an older release before it copies layers that it cannot read. Raises UnknownFormat."""
    if (newest := max(formats, default=0)) > _effective_format(announced):
        raise UnknownFormat(
            f"copy layers of format {newest} to a node that knows {_effective_format(announced)}: upgrade that node"
        )


class PeerFormats:
    """The newest layer format that each peer has announced."""

    def __init__(self) -> None:
        self._announced: dict[str, int] = {}

    def hear(self, node: str, layer_format: int) -> None:
        self._announced[node] = layer_format

    def has_heard(self, node: str) -> bool:
        return node in self._announced

    def readable_in(self, place: GroupMembership) -> int:
        """Return the newest layer format that all members of the group can read."""
        return min(
            [LAYER_FORMAT, *(_effective_format(self._announced.get(peer.node, 0)) for peer in place.peers)]
        )
