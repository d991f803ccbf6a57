"""The writer's lease: how long it may serve reads. Until it expires, no newer writer acknowledges a commit. Pure.

At each heartbeat, storage nodes confirm the writer's epoch for the duration that the heartbeat requests. The writer
measures that duration from sending the heartbeat, and the node from its arrival. The lease needs four of the six slots
of group 0. A newer writer needs promises from three of these slots, so at least one of them tells it how long to wait
(opening.py). If fewer than four slots respond, the control plane can extend the lease instead, by confirming that it
has granted no newer epoch.
"""

from collections.abc import Callable

from volume.ids import Lsn
from volume.limits import LEASE_S
from volume.quorum_set import QuorumSet


class Lease:
    """The expiry of the writer's lease, computed from the confirmations of storage nodes and the control plane."""

    def __init__(self, on_extended: Callable[[], None] = lambda: None) -> None:
        self._on_extended = on_extended
        self._confirmed_us: dict[str, Lsn] = {}
        self._granted_s = 0.0
        self.until_s = 0.0

    def on_confirmed(self, node: str, end_us: int, members: QuorumSet) -> None:
        """Record a node's confirmation of a heartbeat.
        `end_us` is the expiry that the heartbeat requested, by our clock."""
        if end_us > self._confirmed_us.get(node, 0):
            self._confirmed_us[node] = Lsn(end_us)
            if end_us / 1e6 > self.until_s:  # otherwise it cannot extend the lease
                self.on_members(members)

    def on_members(self, members: QuorumSet) -> None:
        """Recompute the expiry like a PGCL: the latest time that four slots have confirmed, with all their members."""
        self._end_at(max(self._granted_s, members.complete_lsn(self._confirmed_us) / 1e6))

    def on_granted(self, sent_s: float) -> None:
        """Extend the lease, since the control plane has granted no newer epoch. `sent_s` is when we asked, by our clock."""
        self._granted_s = max(self._granted_s, sent_s + LEASE_S)
        self._end_at(max(self.until_s, self._granted_s))

    def _end_at(self, until_s: float) -> None:
        before_s, self.until_s = self.until_s, until_s
        if until_s > before_s:
            self._on_extended()
