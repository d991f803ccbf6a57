"""Collects what processes report about their shutdowns: warnings for the event log, and what they are waiting for."""

from typing import Final

from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.probes.health import answers
from control_plane.probes.node_poller import NodePoller
from control_plane.state.event_log import with_process_warnings
from runtime.clock import LONG_IDLE_TICK_S
from runtime.loops import ErrorLog, run_loop
from volume.errors import VolumeError

_EVERY_S: Final = 4 * LONG_IDLE_TICK_S
"""A request for the events also collects them, so this only delays the metric."""


class WarningCollector:
    """Reads the reports of running instances, and the machines' reports on processes that stop or have exited."""

    def __init__(self, metadata: Metadata, poller: NodePoller, machines: MachineRegistry) -> None:
        self._metadata = metadata
        self._poller = poller
        self._machines = machines
        self._errors = ErrorLog("warnings.not_stored", VolumeError)

    async def run(self) -> None:
        await run_loop(self.collect, _EVERY_S)

    async def collect(self) -> None:
        """Add the warnings that the event log lacks."""
        found = self._machines.warnings() + [
            (id, each.time_s, each.message)
            for id, seen in self._poller.instance_reports().items()
            for each in seen.report.warnings
        ]
        if with_process_warnings(self._metadata.known, found) is not self._metadata.known:
            with self._errors:
                await self._metadata.change(with_process_warnings, found)

    def shutdowns(self) -> list[str]:
        """Describe each clean shutdown that is in progress."""
        states = {each.id: each.shutdown for each in self._machines.statuses() if each.shutdown}
        for id, seen in self._poller.instance_reports().items():
            if seen.report.shuts_down and answers(seen.ago_s):
                states[id] = seen.report.state
        return [f"{id} is {state}" for id, state in states.items()]
