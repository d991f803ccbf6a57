"""A writer's lease: how long it may answer reads. Until then, no newer writer acknowledges a commit. Pure.

At each beat, storage nodes confirm the writer's epoch. The beat says how long the confirmation holds. The writer counts
from the moment when it sent the beat, and the node from the arrival. The lease needs four of the six slots of group 0.
A newer writer needs promises from three of these slots, so at least one of them tells the newer writer how long to wait
(opening.py). If fewer than four slots answer, the control plane can prolong the lease instead: it confirms that it has
granted no newer epoch.
"""

from collections.abc import Callable

from volume.ids import Lsn
from volume.limits import LEASE_S
from volume.quorum_set import QuorumSet


class Lease:
    def __init__(self, on_longer: Callable[[], None] = lambda: None) -> None:
        self._on_longer = on_longer
        self._confirmed_us: dict[str, Lsn] = {}
        self._granted_s = 0.0
        self.until_s = 0.0

    def on_confirmed(self, node: str, end_us: int, members: QuorumSet) -> None:
        """A storage node has answered a beat. `end_us`: the end of the lease that the beat asked for, by our clock."""
        if end_us > self._confirmed_us.get(node, 0):
            self._confirmed_us[node] = Lsn(end_us)
            if end_us / 1e6 > self.until_s:  # otherwise it cannot make the lease longer
                self.on_members(members)

    def on_members(self, members: QuorumSet) -> None:
        """Count as for LSNs: the lease reaches as far as four slots have confirmed it, with all their members."""
        self._end_at(max(self._granted_s, members.complete_lsn(self._confirmed_us) / 1e6))

    def on_granted(self, sent_s: float) -> None:
        """The control plane has granted no newer epoch. `sent_s`: when it was asked, by our clock."""
        self._granted_s = max(self._granted_s, sent_s + LEASE_S)
        self._end_at(max(self.until_s, self._granted_s))

    def _end_at(self, until_s: float) -> None:
        before_s, self.until_s = self.until_s, until_s
        if until_s > before_s:
            self._on_longer()
