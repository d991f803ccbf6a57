"""Throttles bulk writes while a storage node is briefly slow, and while compaction does not keep up.

If a node's send queue overflows, the node must fetch the missed log from its peers, which costs more than a short wait.
Bulk writes therefore wait for slow nodes between batches, but average at least 20 MiB/s. Unused waiting time
accumulates as credit, because a node that is writing a layer accepts no log for a while.

If no write quorum of nodes keeps up with compaction, each batch also waits in proportion to their backlog. The engine's
writes to tables then wait for room, so the load settles at what the nodes can compact. Commits of the engine's log
wait only if the backlog lacks disk space, because a database that fits its buffers writes little else.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from runtime.clock import Clock
from volume.ids import GroupId
from volume.limits import MIB
from volume.quorum import SLOTS, WRITE_QUORUM
from volume.quorum_set import QuorumSet
from volume_client.writing.node_client import NodeClient

_SLOW_QUEUE_BYTES: Final = 6 * MIB
_BYTES_PER_S_MIN: Final = 20 * MIB
_CREDIT_S_MAX: Final = 1.0
_POLL_S: Final = 0.005

_DELAY_S_PER_LEVEL: Final = 0.004
_DELAY_S_MAX: Final = 1.0


class BulkThrottle:
    """A token bucket of waiting time, which bulk writes earn by the byte and spend on slow nodes."""

    def __init__(
        self, nodes: Mapping[str, NodeClient], clock: Clock, groups: Mapping[GroupId, QuorumSet]
    ) -> None:
        self._nodes = nodes
        self._groups = groups
        self._clock = clock
        self._credit_s = _CREDIT_S_MAX
        self._bytes_before = 0

    @property
    def _spare_copies(self) -> int:
        """How many copies a write quorum can do without. The first group stands for all."""
        return len(self._groups[GroupId(0)].voters) * (SLOTS - WRITE_QUORUM) // SLOTS

    @property
    def throttle_level(self) -> int:
        """The level that is requested by the worst node that a write quorum cannot do without."""
        behind = sorted(
            (node.throttle_level for node in self._nodes.values() if node.connected), reverse=True
        )
        return next(iter(behind[self._spare_copies :]), 0) if any(behind) else 0

    def delays_log(self) -> bool:
        """Return whether small commits must call `throttle`, too."""
        asking = [node for node in self._nodes.values() if node.delays_log and node.connected]
        return bool(asking) and len(asking) > self._spare_copies

    async def throttle(self, bytes_written: int) -> None:
        """Wait for slow nodes, for at most the accumulated credit. Call this between the batches of a bulk write.

        `bytes_written` is the total log that the volume has written so far.
        """
        if level := self.throttle_level:
            await asyncio.sleep(min(level * _DELAY_S_PER_LEVEL, _DELAY_S_MAX))
        earned_s = (bytes_written - self._bytes_before) / _BYTES_PER_S_MIN
        self._bytes_before = bytes_written
        self._credit_s = min(self._credit_s + earned_s, _CREDIT_S_MAX)
        began_s = self._clock.monotonic()
        while self._is_a_node_slow() and self._clock.monotonic() < began_s + self._credit_s:
            await asyncio.sleep(_POLL_S)
        self._credit_s = max(0.0, self._credit_s - (self._clock.monotonic() - began_s))

    def _is_a_node_slow(self) -> bool:
        return any(node.connected and node.queued_bytes > _SLOW_QUEUE_BYTES for node in self._nodes.values())
