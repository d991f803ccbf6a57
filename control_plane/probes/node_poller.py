"""Polls the status of every storage node, and keeps the latest report of each node and instance.

All nodes are polled concurrently, with the same short deadline, so a dead node delays nothing. Each node has
at most one request in flight.
"""

import asyncio
from typing import Final

from control_plane.metadata.metadata import Metadata
from control_plane.probes.deployment_clock import DeploymentClock
from control_plane.probes.health import GONE_AFTER_S, NodeHealth, answers, node_health, node_observations
from control_plane.probes.out_of_space import NodesOutOfSpace
from control_plane.probes.reports import RESTART_S, AgedReport
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import InstanceReport, Node, NodeId, segments_by_node
from control_plane.state.models.node_reports import NodeReport
from runtime.clock import Clock
from runtime.loops import cancel_and_wait
from volume.errors import VolumeError
from volume.segment_state import SegmentState

ANSWER_S_MAX: Final = 1.0
"""The timeout of a storage node's status request. A healthy node needs a millisecond."""

_SEGMENTS_PER_S: Final = 1000
"""The timeout is a second longer for each so many segments, because a node's first reply lists them all."""

_REMOVED_INSTANCE_S: Final = RESTART_S
"""The last report of a removed instance is kept for as long as the meter may count it."""


class NodePoller:
    """The poller of storage nodes, and the cache of all reports."""

    def __init__(
        self, rpc_clients: RpcClients, metadata: Metadata, clock: Clock, gone_after_s: float = GONE_AFTER_S
    ) -> None:
        self.gone_after_s = gone_after_s
        """A storage node that is unreachable for this long counts as gone."""
        self._rpc_clients = rpc_clients
        self._metadata = metadata
        self._clock = clock
        self.deployment_clock: Final = DeploymentClock(clock, metadata)
        self._nodes: dict[NodeId, NodeReport] = {}
        """The last report of each storage node."""
        self._answered_s: dict[NodeId, float] = {}
        """When each storage node last responded, or was first polled."""
        self._instances: dict[str, tuple[InstanceReport, float]] = {}
        self.serving_reports: dict[str, InstanceReport] = {}
        """Each instance's last report while it served clients, which still describes a paused cluster."""
        self._refusals = NodesOutOfSpace()
        self._requests: dict[NodeId, asyncio.Task[None]] = {}
        """By storage node: the latest request. No other is sent until it completes."""

    async def poll(self, wait_s: float) -> None:
        """Poll all storage nodes.

        Returns when all have responded, or after `wait_s`; later responses still count.
        """
        nodes, now = (await self._metadata.state()).nodes, self._clock.monotonic()
        self._answered_s = {node.id: self._answered_s.get(node.id, now) for node in nodes}
        self._nodes = {id: report for id, report in self._nodes.items() if id in self._answered_s}
        self._requests = {
            id: task for id, task in self._requests.items() if id in self._answered_s or not task.done()
        }
        instances = {each.id for each in (await self._metadata.state()).instances}
        self._instances = {
            id: (report, when)
            for id, (report, when) in self._instances.items()
            if id in instances or now - when < _REMOVED_INSTANCE_S
        }
        self.serving_reports = {id: report for id, report in self.serving_reports.items() if id in instances}
        load = segments_by_node((await self._metadata.state()).volumes())
        for node in nodes:
            if node.id not in self._requests or self._requests[node.id].done():
                self._requests[node.id] = asyncio.create_task(self._poll_node(node, load[node.id]))
        if self._requests:
            await asyncio.wait(self._requests.values(), timeout=wait_s)

    async def _poll_node(self, node: Node, segments: int) -> None:
        asked_s = self._clock.monotonic()
        try:
            report = await self._rpc_clients.node_status(
                node.address, ANSWER_S_MAX + segments // _SEGMENTS_PER_S
            )
        except VolumeError:
            return  # the last report is kept, and its age shows how long the node has been unreachable
        self._nodes[node.id], self._answered_s[node.id] = report, self._clock.monotonic()
        self.deployment_clock.note_node(node.id, report.clock_s, asked_s)
        self._refusals.note_report(node.id, report, self._clock.monotonic())

    def note_instance(self, id: str, report: InstanceReport) -> None:
        """Store the report of an instance (instance_watch.py)."""
        self._instances[id] = (report, self._clock.monotonic())
        if report.serves:
            self.serving_reports[id] = report

    def forget_instance(self, id: str) -> None:
        """Drop an instance's report, which must not be attributed to a later instance of the same name."""
        self._instances.pop(id, None)
        self.serving_reports.pop(id, None)

    def node_reports(self) -> dict[NodeId, AgedReport[NodeReport]]:
        silent_s = self.silent_s()
        return {id: AgedReport(report, silent_s[id]) for id, report in self._nodes.items()}

    def instance_reports(self) -> dict[str, AgedReport[InstanceReport]]:
        now = self._clock.monotonic()
        return {id: AgedReport(report, now - when) for id, (report, when) in self._instances.items()}

    def silent_s(self) -> dict[NodeId, float]:
        """Return for each storage node the time since its last response, or since it was first polled."""
        now = self._clock.monotonic()
        return {id: now - answered_s for id, answered_s in self._answered_s.items()}

    async def node_health(self) -> dict[NodeId, NodeHealth]:
        writers = [seen.report for seen in self.instance_reports().values() if answers(seen.ago_s)]
        state = await self._metadata.state()
        nodes, volumes = state.nodes, state.volumes()
        observed = node_observations(nodes, volumes, self._nodes, self.silent_s(), writers)
        return node_health(observed, self.gone_after_s)

    def answering(self) -> frozenset[NodeId]:
        return frozenset(id for id, seen in self.node_reports().items() if answers(seen.ago_s))

    def fit(self) -> frozenset[NodeId]:
        """Return the reachable storage nodes whose disk has not failed."""
        failed = {
            id
            for id, report in self._nodes.items()
            if report.failed or any(each.state is SegmentState.DISK_FAILED for each in report.troubled)
        }
        return self.answering() - failed

    def note_refusal(self, node: NodeId) -> None:
        """Record that the node has failed to create a segment."""
        self._refusals.note(node, self._clock.monotonic())

    def forget_refusal(self, node: NodeId) -> None:
        self._refusals.forget(node)

    def refusing(self) -> frozenset[NodeId]:
        """Return the nodes that get no placements, because they recently lacked disk space for a segment."""
        return self._refusals.current(self._clock.monotonic())

    async def close(self) -> None:
        await cancel_and_wait(*self._requests.values())
