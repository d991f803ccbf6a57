"""The control plane's Prometheus gauges.

Each round only records the values, because most are never scraped.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from prometheus_client import CollectorRegistry
from prometheus_client.core import Metric

from control_plane.machines import rotation_rules
from control_plane.machines.address_conflicts import AddressConflicts
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.state.access_tokens import lasting_tokens
from control_plane.state.event_log import warnings_in
from control_plane.state.models.history import ActualWindow
from control_plane.volumes.copy_rules import copies_of
from runtime.metrics import gauge, memory_metrics
from volume.ids import VolumeId

_GAUGES: Final = {
    "volume_epoch": ("Newest epoch granted", "volume"),
    "volume_copies": ("The fewest copies of a protection group, including unavailable ones", "volume"),
    "volume_groups": ("Protection groups", "volume"),
    "volume_segments_uncreated": ("Segments that their node has not confirmed yet", "volume"),
    "volume_window_seconds": ("The retention window that was set", "volume"),
    "volume_actual_window_seconds": ("The retention window, or the age of a shorter history", "volume"),
    "volume_history_needed_bytes": (
        "While a limit shortens the history: the budget that the whole window would need",
        "volume",
    ),
    "node_answering": ("1 while the storage node answers", "node"),
    "machine_answering": ("1 while the machine reports", "machine"),
    "address_conflict": (
        "1 while another deployment has a machine's address, or its member claims ours",
        "host",
    ),
    "process_crashes": ("Consecutive crashes of a local process", "process"),
    "last_warning_timestamp_seconds": ("When a deadline or a crash last led to a weaker result", "cluster"),
    "token_expiry_timestamp_seconds": (
        "When an access token for two weeks or more expires, unless its name has a later one",
        "token",
    ),
    "etcd_running": ("1 while the machine runs its member of etcd", "machine"),
    "rotation_pending": (
        "1 while a step of a rotation of the CA or the passwords waits for the machine",
        "machine",
    ),
}
"""Each gauge's help text and label."""


class Gauges:
    """The collector of the gauges for volumes, nodes, machines and processes."""

    def __init__(
        self, registry: CollectorRegistry, metadata: Metadata, conflicts: AddressConflicts | None = None
    ) -> None:
        self._conflicts = conflicts
        self._metadata = metadata
        self._values: dict[str, Mapping[str, float]] = {}
        registry.register(self)

    def collect(self) -> Iterator[Metric]:
        yield from memory_metrics()
        warnings = sorted(warnings_in(self._metadata.known), key=lambda it: it.time_s)
        self._values["last_warning_timestamp_seconds"] = {each.subject: each.time_s for each in warnings}
        tokens = lasting_tokens(self._metadata.known.tokens)
        self._values["token_expiry_timestamp_seconds"] = {each.id: each.ends_s for each in tokens}
        for name, (meaning, label) in _GAUGES.items():
            yield gauge(name, meaning, self._values.get(name), by=[label])

    async def update(
        self, poller: NodePoller, machines: MachineRegistry, windows: Mapping[VolumeId, ActualWindow]
    ) -> None:
        state = await self._metadata.state()
        volumes, nodes = state.volumes(), state.nodes
        answering, reporting, etcd_members = poller.answering(), machines.heard(), state.etcd.members
        running = {each.id for each in machines.statuses() if each.pid} if etcd_members else set()
        disputed = [*self._conflicts.foreign_hosts, *self._conflicts.claimed_by()] if self._conflicts else []
        actual = {each: windows.get(each, ActualWindow()) for each in state.records}
        now_s = poller.deployment_clock.history().now_s
        self._values = {
            "volume_window_seconds": {each.name: each.window_s for each in volumes},
            "volume_actual_window_seconds": {
                each.name: min(each.window_s, now_s - actual[each.id].since_s) for each in volumes
            },
            "volume_history_needed_bytes": {
                each.name: actual[each.id].needed_bytes for each in volumes if actual[each.id].limit
            },
            "address_conflict": dict.fromkeys(disputed, 1),
            "volume_epoch": {each.name: each.epoch for each in volumes},
            "volume_copies": {
                each.name: min((copies_of(it[0]) for it in each.placement.by_members), default=state.copies)
                for each in volumes
            },
            "volume_groups": {each.name: len(each.groups) for each in volumes},
            "volume_segments_uncreated": {
                each.name: sum(
                    len(groups)
                    for groups in each.placement.unfinished
                    for it in groups[0].members
                    if not it.created
                )
                for each in volumes
            },
            "node_answering": {each.id: each.id in answering for each in nodes},
            "machine_answering": {each.name: each.name in reporting for each in state.present_machines()},
            "rotation_pending": dict.fromkeys(rotation_rules.pending(state), 1),
            "process_crashes": machines.crashes(),
            "etcd_running": {each.machine: f"etcd@{each.machine}" in running for each in etcd_members},
        }
