"""Sends small commits immediately to only four storage nodes, and to the other two in batches.

A commit first goes to all six nodes. The four that acknowledge it first receive the next commits immediately, and the
others receive them every BATCH_S. The four are chosen again after a second, after an idle period, and when a
commit is not durable in time. An isolated commit therefore reaches every node immediately, and a slow node is
soon replaced among the four. With three copies, two nodes have the four votes.

A commit counts as late after a multiple of the mean latency. A fixed limit would be exceeded most often on a
saturated machine, where the cost of sending to all nodes makes further commits late.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from volume.ids import GroupId
from volume.limits import BATCH_S, KIB
from volume.quorum import WRITE_QUORUM
from volume.quorum_set import copies_with
from volume_client.writing.log_writer import LogWriter
from volume_client.writing.node_client import NodeClient
from volume_client.writing.send_queue import Batch

HEDGE_S: Final = 0.01
_HEDGE_S_MAX: Final = 0.04
_HEDGE_FACTOR: Final = 6
"""A commit is late after this many times the mean latency, within those limits. On a busy machine, healthy nodes often wait
for a CPU. Each needless hedge costs CPU, which makes more commits late."""

_BATCHES_PER_CHOICE: Final = 10
"""A choice costs one commit on the general path, on six nodes."""

_SMALL_BYTES_MAX: Final = 64 * KIB
"""Deferring saves a wake-up and a sync for each message. For larger messages that is a small part of the cost."""


class ThriftyQuorum:
    """Decides which nodes receive each commit immediately, and hedges to all nodes when a commit is late."""

    def __init__(self, clients: Mapping[str, NodeClient], log: LogWriter) -> None:
        self.hedges = 0
        self.hedge_s = HEDGE_S
        self._clients = clients
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._chosen: dict[GroupId, dict[NodeClient, int]] = {}
        """The chosen nodes of each group, with their votes. A group without an entry sends to all nodes."""
        self._choosing: set[GroupId] = set()
        self._has_deferred = False
        """True if a commit was deferred since the last batch. A heartbeat or a large commit may have emptied the queues."""
        self._batch_timer: asyncio.TimerHandle | None = None
        self._hedge_timer: asyncio.TimerHandle | None = None

    @property
    def is_thrifty(self) -> bool:
        return bool(self._chosen)

    def chosen(self, group: GroupId) -> Mapping[NodeClient, int]:
        """Return the nodes that receive the group's commits immediately, with their votes, or none while all nodes do."""
        return self._chosen.get(group, {})

    def others(self, groups: Sequence[GroupId], chosen: Sequence[NodeClient]) -> Sequence[NodeClient]:
        """Return the nodes of these groups, except for the chosen ones."""
        members = {node: self._clients[node] for group in groups for node in self._log.frontier.scl[group]}
        return [client for client in members.values() if client not in chosen]

    def send(self, batch: Batch) -> None:
        if batch.size_bytes <= _SMALL_BYTES_MAX and batch.groups <= self._chosen.keys():
            at_once = [client for group in batch.groups for client in self._chosen[group]]
            for client in dict.fromkeys(at_once):
                client.offer(batch)
            self.defer(batch, at_once)
            return
        self._send_deferred()
        for client in self._clients.values():
            client.offer(batch)
        if batch.size_bytes <= _SMALL_BYTES_MAX:
            self._choosing |= batch.groups  # all of them, so that they tend to choose the same nodes

    def defer(self, batch: Batch, sent_to: Sequence[NodeClient]) -> None:
        """Queue the batch for all nodes except `sent_to`, which have already received it."""
        for client in self._clients.values():
            if client not in sent_to:
                client.defer(batch)
        self._has_deferred = True
        self._watch_oldest_commit()

    def on_progress(self) -> None:
        """Handle an advance of the VDL: choose the four nodes where that is due, and restart the hedge timer."""
        frontier = self._log.frontier
        if not self._chosen:
            self.hedge_s = min(max(HEDGE_S, _HEDGE_FACTOR * self._log.mean_commit_s), _HEDGE_S_MAX)
        for group in self._choosing:
            if not (members := frontier.groups[group]).is_changing:
                scls = frontier.scl[group]
                by_scl = sorted(members.members, key=lambda each: scls[each.node], reverse=True)
                quorum = copies_with(WRITE_QUORUM, by_scl)
                self._chosen[group] = {self._clients[it.node]: len(it.slots) for it in quorum}
        self._choosing.clear()
        if self._chosen and self._batch_timer is None:
            self._batch_timer = self._loop.call_later(BATCH_S, self._end_batch, 1)
        if self._hedge_timer is not None:
            self._hedge_timer.cancel()
            self._hedge_timer = None
            self._watch_oldest_commit()

    def use_all(self) -> None:
        """Flush the deferred frames, and send the next commits to all nodes."""
        for timer in (self._batch_timer, self._hedge_timer):
            if timer is not None:
                timer.cancel()
        self._batch_timer = self._hedge_timer = None
        self._send_deferred()
        self._has_deferred = False
        self._chosen.clear()
        self._choosing.clear()

    def _end_batch(self, count: int) -> None:
        if count < _BATCHES_PER_CHOICE and self._has_deferred:
            self._has_deferred = False
            self._send_deferred()
            self._batch_timer = self._loop.call_later(BATCH_S, self._end_batch, count + 1)
        else:
            self.use_all()

    def _send_deferred(self) -> None:
        for client in self._clients.values():
            client.send_deferred()

    def _watch_oldest_commit(self) -> None:
        if self._hedge_timer is None and (waited_s := self._log.oldest_wait_s) is not None:
            self._hedge_timer = self._loop.call_later(self.hedge_s - waited_s, self._hedge)

    def _hedge(self) -> None:
        self.hedges += 1
        self.use_all()
