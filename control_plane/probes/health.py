"""Derives the state of processes and the health of storage nodes from the latest observations. Pure.

A storage node has the first of these states that applies:
  unknown       has not responded yet, but was first polled only a moment ago
  gone          unreachable for so long that its segments are rebuilt elsewhere
  unreachable   not responding
  failed disk   its segments have failed on an I/O error or a full disk, or it restarted without log that
                it had acknowledged
  draining      its segments are being moved to other nodes
  drained       it holds no segments any more, and gets none
  slow          its syncs or reads take far longer than those of the others
  ok            none of the above
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from statistics import median
from typing import Final

from cluster.processes import DesiredState, ProcessStatus
from cluster.states import ProcessState
from control_plane.state.models.core import InstanceReport, Node, NodeId, PlacedVolume, segments_by_node
from control_plane.state.models.node_reports import NodeReport
from volume.segment_state import SegmentState

SUSPECT_AFTER_S: Final = 3.0
"""A process whose last response is older than this is unresponsive. Even a slow fdatasync takes less time."""

STARTING_S_MAX: Final = 30.0
"""A process that has not responded for this long after its start is unresponsive."""


def answers(answered_ago_s: float | None) -> bool:
    """Is the last response recent enough for the process to count as responding?"""
    return answered_ago_s is not None and answered_ago_s <= SUSPECT_AFTER_S


def process_state(process: ProcessStatus, answered_ago_s: float | None) -> ProcessState:
    if process.pid is None:
        if process.wanted is not DesiredState.RUNNING:
            return ProcessState.STOPPED if process.wanted is DesiredState.STOPPED else ProcessState.KILLED
        return ProcessState.CRASHED if process.crashes else ProcessState.STARTING
    if process.paused:
        return ProcessState.PAUSED
    if answered_ago_s is not None and answered_ago_s > process.age_s:
        answered_ago_s = None  # the response came from the previous process
    if answers(answered_ago_s):
        return ProcessState.RUNNING
    if answered_ago_s is None and process.age_s < STARTING_S_MAX:
        return ProcessState.STARTING
    return ProcessState.UNRESPONSIVE


def process_detail(process: ProcessStatus, own_state: str) -> str:
    """Why the process is in its state, for a human."""
    if process.pid is None and process.wanted is DesiredState.RUNNING and process.crashes:
        return f"{process.last_exit}, restarting in {process.restart_in_s:.1f} s"
    return process.shutdown or own_state


# Storage nodes


class Health(StrEnum):
    """The health state of a storage node. The module's docstring explains the values."""

    UNKNOWN = "unknown"
    GONE = "gone"
    UNREACHABLE = "unreachable"
    FAILED_DISK = "failed disk"
    DRAINING = "draining"
    DRAINED = "drained"
    SLOW = "slow"
    OK = "ok"


@dataclass(frozen=True, slots=True)
class RepairTimeouts:
    """The timeouts after which a segment is replaced."""

    unreachable_s: float = 30.0
    """A node that has not responded for this long counts as gone. A restart takes less time."""
    failed_s: float = 5.0
    """A failed or missing segment has this long to recover by itself."""


GONE_AFTER_S: Final = RepairTimeouts().unreachable_s
SLOW_FACTOR: Final = 5
SLOW_US_MIN: Final = 20_000
"""A node with a lower latency is never slow, even if the others are much faster: busy machines add
delay too.
"""


@dataclass(frozen=True, slots=True)
class NodeObservations:
    """The observations that determine a storage node's health."""

    silent_s: float
    """The time since its last response, or since it was first polled."""
    answered: bool = True
    """Whether it has responded at least once."""
    draining: bool = False
    segments: int = 0
    """How many segments are placed on it."""
    disk_failure: str = ""
    """Why its disk has failed; empty if it has not."""
    sync_us: int = 0
    read_us: int = 0
    """The read latency that the writer sees; 0 if unknown."""
    lost_log: bool = False
    """A writer has seen it restart without log that it had acknowledged."""


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """A storage node's health state, with the reason."""

    health: Health
    why: str = ""


def node_observations(
    nodes: Iterable[Node],
    volumes: Iterable[PlacedVolume],
    reports: Mapping[NodeId, NodeReport],
    silent_s: Mapping[NodeId, float],
    writers: Iterable[InstanceReport],
) -> dict[NodeId, NodeObservations]:
    """Collect each node's observations.

    `reports` are the nodes' last responses, which may be stale. `writers` are the reports of reachable
    instances.
    """
    held = segments_by_node(volumes)
    seen = [each for writer in writers for each in writer.node]
    read_us = {each.node: each.read_us for each in seen}
    lost_log = {each.node for each in seen if each.lost_log}
    observed = {}
    for node in nodes:
        report = reports.get(node.id)
        observed[node.id] = NodeObservations(
            silent_s.get(node.id, 0.0),
            report is not None,
            node.draining,
            held[node.id],
            disk_failure(report) if report is not None else "",
            report.sync_us if report is not None else 0,
            read_us.get(node.id, 0),
            node.id in lost_log,
        )
    return observed


def disk_failure(report: NodeReport) -> str:
    failures = (each.failure for each in report.troubled if each.state is SegmentState.DISK_FAILED)
    return next(failures, report.failed)


def node_health(observed: Mapping[NodeId, NodeObservations], gone_after_s: float) -> dict[NodeId, NodeHealth]:
    answering = {
        node: each for node, each in observed.items() if each.answered and each.silent_s <= SUSPECT_AFTER_S
    }
    return {
        node: _silence_of(each, gone_after_s) if node not in answering else _health_of(node, answering)
        for node, each in observed.items()
    }


def _silence_of(observed: NodeObservations, gone_after_s: float) -> NodeHealth:
    why = f"no response for {observed.silent_s:.0f} s"
    if observed.silent_s >= gone_after_s:
        return NodeHealth(Health.GONE, why)
    if observed.silent_s > SUSPECT_AFTER_S:
        return NodeHealth(Health.UNREACHABLE, why)
    return NodeHealth(Health.UNKNOWN)


def _health_of(node: NodeId, answering: Mapping[NodeId, NodeObservations]) -> NodeHealth:
    observed = answering[node]
    if observed.disk_failure:
        return NodeHealth(Health.FAILED_DISK, observed.disk_failure)
    if observed.lost_log:
        return NodeHealth(Health.FAILED_DISK, "its disk loses synced data: acknowledged log is missing")
    if observed.draining:
        left = f"{observed.segments} segment{'' if observed.segments == 1 else 's'} left"
        return NodeHealth(Health.DRAINING, left) if observed.segments else NodeHealth(Health.DRAINED)
    others = [each for other, each in answering.items() if other != node]
    for doing, own, theirs in (
        ("syncs take", observed.sync_us, [each.sync_us for each in others]),
        ("reads take", observed.read_us, [each.read_us for each in others]),
    ):
        if (usual := _far_above(own, theirs)) is not None:
            return NodeHealth(Health.SLOW, f"{doing} {own / 1000:.0f} ms, elsewhere {usual / 1000:.0f}")
    return NodeHealth(Health.OK)


def _far_above(own: int, theirs: Collection[int]) -> float | None:
    """Return the median of the others' values if `own` is far above it, else None."""
    known = [each for each in theirs if each]
    if not known or own < SLOW_US_MIN or own < SLOW_FACTOR * median(known):
        return None
    return median(known)
