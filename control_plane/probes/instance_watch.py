"""The instance watch: sends each instance its assignment, and learns at once when its state changes.

One long poll is pending at each instance (`Attend` in proto/instance.proto). The instance responds when its
state changes, or after a timeout. If its process exits, the connection breaks, which is noticed within
milliseconds. If the process is frozen or partitioned, the request times out.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from clients.instance import assignment_message
from cluster.assignment import Assignment
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import Instance, InstanceReport
from runtime.clock import Clock, until_tick
from runtime.loops import cancel_and_wait
from volume.errors import DeadlineExceeded, VolumeError

WAIT_S: Final = 0.5
IDLE_WAIT_S: Final = 1.0
"""The poll interval for an instance that has no clients and whose report does not change."""

SILENCE_S_MAX: Final = 2.0
"""An instance is unresponsive when its response is later than this. The margin is for busy machines."""

_RETRY_S: Final = 0.1
_STARTING_RETRY_S: Final = 0.01
"""The retry interval in the first second, because clients may be waiting for an instance that is starting."""


@dataclass(frozen=True, slots=True)
class PollResult:
    """The latest poll result for one instance."""

    report: InstanceReport | None
    """Its last report."""
    answered_s: float
    """When the last report arrived, or when the instance was first polled."""
    failure: str = ""
    """Why the last poll failed; empty if it succeeded."""
    is_idle: bool = False
    has_crashed: bool = False
    """Another process was the writer of this term, and this one does not serve yet."""


class InstanceWatch:
    """The long polls to the instances of one cluster, with their latest results."""

    def __init__(
        self, rpc_clients: RpcClients, node_poller: NodePoller, clock: Clock, on_change: Callable[[], None]
    ) -> None:
        self.seen: dict[str, PollResult] = {}
        self._rpc_clients = rpc_clients
        self._node_poller = node_poller
        self._clock = clock
        self._on_change = on_change
        self._tasks: dict[str, tuple[Instance, Assignment, asyncio.Task[None]]] = {}

    def assign_each(self, assignment: Mapping[Instance, Assignment]) -> None:
        """Send each instance its assignment from now on, and stop polling all others."""
        wanted = {instance.id: instance for instance in assignment}
        for id, (instance, sent, task) in list(self._tasks.items()):
            if sent != assignment.get(instance):
                task.cancel()
                del self._tasks[id]
            if id not in wanted:
                self.seen.pop(id, None)
        for id, instance in wanted.items():
            if id not in self._tasks:
                task = asyncio.create_task(self._poll_loop(instance, assignment[instance]))
                self._tasks[id] = instance, assignment[instance], task

    @property
    def wait_s(self) -> float:
        """How soon the next response is due."""
        return min((IDLE_WAIT_S if each.is_idle else WAIT_S for each in self.seen.values()), default=WAIT_S)

    @property
    def announces_serving_writer(self) -> bool:
        return all(assignment.writer_serves for _, assignment, _ in self._tasks.values())

    async def close(self) -> None:
        await cancel_and_wait(*(task for _, _, task in self._tasks.values()))

    async def _poll_loop(self, instance: Instance, assignment: Assignment) -> None:
        request = assignment_message(instance.id, replace(assignment, restarts=instance.restarts))
        known = 0  # so that the first poll returns at once
        wait_s = WAIT_S
        if instance.is_new and instance.id not in self.seen:
            self._node_poller.forget_instance(instance.id)
        while True:
            seen = self.seen.setdefault(instance.id, PollResult(None, self._clock.monotonic()))
            try:
                report = await self._rpc_clients.attend(
                    instance.address, request, known, until_tick(wait_s), timeout_s=wait_s + SILENCE_S_MAX
                )
            except VolumeError as error:
                why = "no answer" if isinstance(error, DeadlineExceeded) else "it cannot be reached"
                self._record(instance.id, PollResult(seen.report, seen.answered_s, why))
                starts = seen.report is None and self._clock.monotonic() - seen.answered_s < 1
                await self._clock.sleep(_STARTING_RETRY_S if starts else _RETRY_S)
            else:
                known = report.version
                is_idle = report.serves and not report.connections and _is_same_report(report, seen.report)
                wait_s = IDLE_WAIT_S if is_idle else WAIT_S
                self._node_poller.note_instance(instance.id, report)
                now_s = self._clock.monotonic()
                self._record(instance.id, PollResult(report, now_s, "", is_idle, _has_crashed(report, seen)))

    def _record(self, id: str, now: PollResult) -> None:
        before, self.seen[id] = self.seen[id], now
        if _change_key(before) != _change_key(now):
            self._on_change()


def _has_crashed(report: InstanceReport, seen: PollResult) -> bool:
    """A process can be back before the controller has looked at the failed poll, so the crash is remembered."""
    if (before := seen.report) is None or report.serves or report.term != before.term:
        return False
    was_writing = before.serves and before.role == "writer"
    return seen.has_crashed or (was_writing and report.started_s != before.started_s)


def _is_same_report(report: InstanceReport, before: InstanceReport | None) -> bool:
    """Compare two reports without the usage counters, which advance even in an idle instance."""
    if before is None:
        return False
    updated = InstanceReport()
    updated.CopyFrom(before)
    if report.HasField("counts"):
        updated.counts.CopyFrom(report.counts)
    return updated == report


def _change_key(seen: PollResult) -> tuple[str, int, bool, bool]:
    if (report := seen.report) is None:
        return seen.failure, 0, False, False
    return seen.failure, report.version, report.serves, seen.is_idle
