"""Tracks the nodes that recently lacked the disk space to create or fill a segment. Pure.

Such a node gets no placements for five minutes, or until it reports more than twice its lowest free space
since the failure.
"""

import math
from typing import Final

from control_plane.state.models.core import NodeId
from control_plane.state.models.node_reports import NodeReport
from volume.segment_state import SegmentState

REFUSED_S: Final = 300.0
"""A node that lacks disk space gets no placements for this long."""


class NodesOutOfSpace:
    """The nodes that are excluded from placement because they lack disk space."""

    def __init__(self) -> None:
        self._since: dict[NodeId, tuple[float, float]] = {}
        """By node: when it last refused a segment, and the fewest free bytes that it has reported since."""

    def note(self, node: NodeId, now_s: float) -> None:
        """Record that the node has failed to create a segment."""
        self._since[node] = now_s, math.inf

    def forget(self, node: NodeId) -> None:
        """Record that the node has created a segment."""
        self._since.pop(node, None)

    def note_report(self, node: NodeId, report: NodeReport, now_s: float) -> None:
        """Update the node's entry from its report."""
        if any(segment.state is SegmentState.LACKS_ROOM for segment in report.troubled):
            self._since[node] = now_s, report.free_bytes
        elif node in self._since:
            when_s, fewest = self._since[node]
            if report.free_bytes > 2 * fewest:
                del self._since[node]
            else:
                self._since[node] = when_s, min(fewest, report.free_bytes)

    def current(self, now_s: float) -> frozenset[NodeId]:
        return frozenset(node for node, (when_s, _) in self._since.items() if when_s > now_s - REFUSED_S)
