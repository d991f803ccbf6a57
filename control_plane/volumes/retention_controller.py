"""Maintains each volume's retention window: samples its VDL, and tells nodes which history to keep."""

import asyncio
from collections.abc import Callable, Sequence

from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.models.core import PlacedVolume
from control_plane.state.state import State
from control_plane.state.volumes.backups import needed_by_backups
from control_plane.state.volumes.irregular_groups import Reports
from control_plane.state.volumes.retention import (
    VdlSample,
    forkable_from,
    is_due,
    is_incomplete_fork,
    is_truncated,
    time_of,
    window_from,
)
from runtime.clock import Clock
from runtime.logs import get_logger
from volume.errors import VolumeError
from volume.ids import LSN_ZERO, Lsn, VolumeId

events = get_logger("control.windows")


class RetentionController:
    """The controller of the retention windows."""

    def __init__(
        self, metadata: Metadata, rpc_clients: RpcClients, node_poller: NodePoller, clock: Clock
    ) -> None:
        self._metadata = metadata
        self._rpc_clients = rpc_clients
        self._node_poller = node_poller
        self._clock = clock
        self.backed_up_to: Callable[[VolumeId], Lsn] = lambda _: LSN_ZERO
        """For a volume that a backup needs: the LSN from which history is kept, whatever the window."""
        self.short_since_s: dict[VolumeId, float] = {}
        """For volumes whose history is shorter than their window: its start, as Unix time.

        Their disks are nearly full, or the window was extended recently.
        """

    async def reconcile(self) -> None:
        """Run one round.

        An unreachable node keeps more history than necessary until a later round tells it.
        """
        state = await self._metadata.state()
        volumes = state.volumes()
        addresses = {node.id: node.address for node in state.nodes}
        reports, backed_up = self._reports(), needed_by_backups(state)
        live = {each.id for each in volumes}
        self.short_since_s = {id: since_s for id, since_s in self.short_since_s.items() if id in live}
        incomplete = [each for each in volumes if is_incomplete_fork(each)]
        for volume in volumes:
            own = [(node, it.volumes[volume.id]) for node, it in reports.items() if volume.id in it.volumes]
            history = self._node_poller.deployment_clock.history()
            trusted_s = history.now_s - history.skipped_s(volume.window_s)
            present = VdlSample(history.now_s, max((each.known_vdl for _, each in own), default=LSN_ZERO))
            samples = await self._sampled(volume, present, trusted_s - volume.window_s)
            begins = window_from(volume, samples, trusted_s, incomplete)
            self._compare(volume, begins, forkable_from(volume, reports), samples)
            if volume.id in backed_up:
                begins = min(begins, self.backed_up_to(volume.id))
            wrong = {node for node, each in own if each.window_from != begins and node in addresses}
            await self._send_window(volume, begins, [addresses[node] for node in sorted(wrong)])

    def _compare(
        self, volume: PlacedVolume, begins: Lsn, readable_from: Lsn, samples: Sequence[VdlSample]
    ) -> None:
        if not is_truncated(volume, begins, readable_from):
            self.short_since_s.pop(volume.id, None)
            return
        since_s = time_of(readable_from, samples) or self._clock.now()
        if volume.id not in self.short_since_s:
            events.warning("window.short", volume=volume.name, since_s=since_s, window_s=volume.window_s)
        self.short_since_s[volume.id] = since_s

    def _reports(self) -> Reports:
        """Return the reports of the reachable nodes."""
        answering = self._node_poller.answering()
        return {
            node: seen.report for node, seen in self._node_poller.node_reports().items() if node in answering
        }

    async def _sampled(
        self, volume: PlacedVolume, present: VdlSample, needed_since_s: float
    ) -> tuple[VdlSample, ...]:
        """Return the volume's VDL samples, after storing the current one if it is due."""

        def samples_in(state: State) -> tuple[VdlSample, ...]:
            return state.records[volume.id].vdl_samples if volume.id in state.records else ()

        def record(state: State) -> State:
            """The volume may have been renamed or deleted during this round."""
            is_same = state.has_volume(volume.name) and state.volume(volume.name).id == volume.id
            return rules.record_vdl_sample(state, volume.name, present, needed_since_s) if is_same else state

        samples = samples_in(await self._metadata.state())
        if not present.lsn or not is_due(samples, volume.window_s, present.time_s, present.lsn):
            return samples
        return samples_in(await self._metadata.change(record))

    async def _send_window(self, volume: PlacedVolume, begins: Lsn, addresses: Sequence[str]) -> None:
        requests = (self._rpc_clients.set_window(volume.id, begins, address) for address in addresses)
        for outcome in await asyncio.gather(*requests, return_exceptions=True):
            if isinstance(outcome, BaseException) and not isinstance(outcome, VolumeError):
                raise outcome
