"""Remembers which layer formats the other nodes can read. Pure.

The members of a group copy layers from each other. So a segment writes a new format only if all members can read it,
replacements included. Nodes name their newest format in each gossip reply. Nothing is stored: after a start, and with a
new member, a segment writes the oldest format until it has heard from all members.
"""

from typing import Final

from storage_node.layers.layer_file import LAYER_FORMAT
from storage_node.segment.place import GroupPlace

_KNOWN_TO_ALL: Final = 3
"""Every release reads this format. Releases that read no newer one say nothing about formats."""


def format_meant(told: int) -> int:
    """The newest layer format of a node whose message has this number."""
    return max(told, _KNOWN_TO_ALL)


class PeerFormats:
    def __init__(self) -> None:
        self._told: dict[str, int] = {}

    def hear(self, node: str, layer_format: int) -> None:
        self._told[node] = layer_format

    def has_heard(self, node: str) -> bool:
        return node in self._told

    def readable_in(self, place: GroupPlace) -> int:
        """The newest layer format that all members of the group can read."""
        return min([LAYER_FORMAT, *(format_meant(self._told.get(peer.node, 0)) for peer in place.peers)])
