"""Maintains each volume's retention window: samples its VDL, and tells nodes which history to keep.

The window is a target. history_rules.py shortens it where history lacks space.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final

from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.event_log import with_notification, with_warning
from control_plane.state.models.core import NodeId, PlacedVolume
from control_plane.state.models.history import ActualWindow
from control_plane.state.state import State
from control_plane.state.volumes.backups import needed_by_backups
from control_plane.state.volumes.budget import delete_earlier_volumes
from control_plane.state.volumes.irregular_groups import Reports
from control_plane.state.volumes.retention import (
    NO_HISTORY,
    VdlSample,
    forkable_from,
    is_due,
    is_incomplete_fork,
    is_truncated,
    time_of,
    window_from,
)
from control_plane.state.volumes.ways_back import ways_back
from control_plane.volumes.history_budget import Disks, HistoryCuts
from control_plane.volumes.history_rules import Claim, needed_budget
from runtime.clock import Clock
from runtime.logs import get_logger
from volume.errors import InvalidRequest, VolumeError
from volume.ids import LSN_ZERO, MAIN_VOLUME, Lsn, VolumeId
from volume.quorum import WRITE_QUORUM

events = get_logger("control.windows")

_BACKUP_LAG_S: Final = 60.0
"""An upload may keep history beyond the budget for this long before `status` says so."""

_WARN_EVERY_S: Final = 3600.0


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
        """For a volume that a backup needs: the LSN from which history is kept, whatever the window and the budget."""
        self.actual: dict[VolumeId, ActualWindow] = {}
        """For the volumes whose history is shorter than their window, or exceeds the budget."""
        self._cuts = HistoryCuts(rpc_clients)
        self._held_since_s: dict[VolumeId, float] = {}
        """Since when a backup has kept a volume's cut from taking effect."""
        self._warned_s: dict[VolumeId, float] = {}

    async def reconcile(self) -> None:
        """Run one round.

        An unreachable node keeps more history than necessary until a later round tells it.
        """
        disks = Disks(reports := self.reports())
        await self._shorten(disks)
        await self._delete_earlier_volumes()
        state = await self._metadata.state()
        addresses = {node.id: node.address for node in state.nodes}
        limits, starts = disks.waiting_limits(state.history_budget), self._starts(state)
        for known in (self.actual, self._held_since_s, self._warned_s):
            for id in known.keys() - starts.keys():
                del known[id]
        untold = {node for node, limit in limits.items() if limit != reports[node].waiting_bytes_max}
        for volume in state.volumes():
            own = [(node, it.volumes[volume.id]) for node, it in reports.items() if volume.id in it.volumes]
            begins, cut = starts[volume.id].kept_from, self._cuts.of(volume.id)
            wrong = {node for node, each in own if each.window_from != begins or node in untold}
            untold -= wrong
            is_idle = bool(
                (record := state.records[volume.id]).left or record.spec.stopped or record.spec.paused
            )
            await _all_answered(
                self._rpc_clients.set_window(
                    volume.id, begins, addresses[node], limits.get(node, 0), has_no_writer=is_idle
                )
                for node in sorted(wrong & addresses.keys())
            )
            vdl = max((each.known_vdl for _, each in own), default=LSN_ZERO)
            samples = await self._sampled(volume, vdl, min(begins, cut.lsn))
            stored_from, cut_from = forkable_from(volume, reports), min(begins, cut.lsn)
            was_limited = self.actual.get(volume.id, ActualWindow()).limit
            # Each copy keeps the image below the cut, so `stored_from` may never reach it.
            has_cut = all((each.window_from or LSN_ZERO) >= cut_from for _, each in own)
            size_bytes = disks.most_bytes(volume.id) if has_cut else None
            self._compare(volume, max(stored_from, cut_from), samples, size_bytes, is_held=begins < cut.lsn)
            if (
                not (was_limited or record.left or starts[volume.id].is_copy)
                and self.actual.get(volume.id, ActualWindow()).limit
            ):
                message = "The actual retention window is shorter than its target. `sixfold status` says why."
                await self._metadata.change(with_notification, volume.name, self._clock.now(), message)

    def _trusted_s(self, volume: PlacedVolume) -> float:
        history = self._node_poller.deployment_clock.history()
        return history.now_s - history.skipped_s(volume.window_s)

    def _starts(self, state: State, with_room: Collection[NodeId] = ()) -> dict[VolumeId, Claim]:
        """Return where each volume's history starts, by its window, its cut, its new forks and its backup."""
        volumes, backed_up, claims = state.volumes(), needed_by_backups(state), {}
        incomplete = [each for each in volumes if is_incomplete_fork(each)]
        present = {state.records[it.id].number: it.id for it in volumes if not state.records[it.id].left}
        kept = ways_back(state)
        for volume in volumes:
            record, cut = state.records[volume.id], self._cuts.of(volume.id)
            begins = window_from(volume, record.vdl_samples, self._trusted_s(volume), incomplete, cut.lsn)
            uploaded_to = self.backed_up_to(volume.id) if volume.id in backed_up else None
            if uploaded_to is not None:
                begins = min(begins, max(uploaded_to, cut.forced))
            first = state.records.get(VolumeId(record.number), record).volume
            is_copy = bool(first.origin) and rules.cluster_of(record) != MAIN_VOLUME
            earlier_of = present.get(record.number) if record.left else None
            has_room = all(
                groups[0].votes(lambda it: it.node in with_room) >= WRITE_QUORUM
                for groups in volume.placement.by_members
            )
            claims[volume.id] = Claim(begins, uploaded_to, is_copy, earlier_of, has_room, volume.id in kept)
        return claims

    async def _shorten(self, disks: Disks) -> None:
        state = await self._metadata.state()
        kept = ways_back(state)
        earlier = {id for id, each in state.records.items() if each.left} - kept
        if not (short := disks.to_measure(state.history_budget, earlier, kept)):
            return
        addresses = {node.id: node.address for node in state.nodes}
        claims = self._starts(state, disks.nodes_with_room())
        forced = {id: self._cuts.of(id).forced for id, each in claims.items() if each.uploaded_to is not None}
        asked = ([addresses[node] for node in nodes if node in addresses] for nodes in short)
        await self._cuts.update(asked, state.history_budget, claims)
        for id, before in forced.items():
            if self._cuts.of(id).forced > before:
                await self._warn_of_loss(id, rules.cluster_of(state.records[id]))

    async def _delete_earlier_volumes(self) -> None:
        """Delete the volumes that clusters have left, where the cut takes all of one."""
        state = await self._metadata.state()
        needed = needed_by_backups(state)
        for past in state.retired_volumes():
            cut = self._cuts.of(id := state.volume(past.volume).id)
            if (cut.forced if id in needed else cut.lsn) == NO_HISTORY:
                with suppress(
                    InvalidRequest
                ):  # a copy is still being created from it, so a later round deletes it
                    await self._metadata.change(delete_earlier_volumes, id, self._clock.now())

    async def _warn_of_loss(self, volume: VolumeId, cluster: str) -> None:
        now_s = self._clock.monotonic()
        if now_s - self._warned_s.get(volume, now_s - _WARN_EVERY_S) >= _WARN_EVERY_S:
            events.warning("history.not_uploaded", cluster=cluster)
            message = (
                f"A disk was nearly full, so history of {cluster} was deleted before its backup had it. The backup may"
                " have a gap. Free disk space, and check `sixfold backups show`."
            )
            await self._metadata.change(with_warning, cluster, self._clock.now(), message)
            self._warned_s[volume] = now_s

    def _compare(
        self,
        volume: PlacedVolume,
        readable_from: Lsn,
        samples: Sequence[VdlSample],
        size_bytes: int | None,
        *,
        is_held: bool,
    ) -> None:
        """Note how the volume's history differs from its window. Its size is None until the nodes have the cut."""
        now_s, before = self._clock.monotonic(), self.actual.pop(volume.id, ActualWindow())
        held_since_s = self._held_since_s.pop(volume.id, now_s)
        if is_held:
            self._held_since_s[volume.id] = held_since_s
        actual = ActualWindow(waits_for_backup=is_held and now_s - held_since_s >= _BACKUP_LAG_S)
        if is_truncated(volume, window_from(volume, samples, self._trusted_s(volume), ()), readable_from):
            sampled_s, needed = time_of(readable_from, samples), before.needed_bytes
            since_s = sampled_s or self._clock.now()
            if sampled_s and size_bytes is not None:
                needed = needed_budget(size_bytes, self._clock.now() - since_s, volume.window_s)
            actual = actual._replace(
                since_s=since_s, limit=self._cuts.of(volume.id).limit, needed_bytes=needed
            )
            if not before.since_s:
                events.warning("window.short", volume=volume.name, since_s=since_s, window_s=volume.window_s)
        if any(actual):
            self.actual[volume.id] = actual

    def reports(self) -> Reports:
        """Return the reports of the reachable nodes."""
        answering = self._node_poller.answering()
        return {
            node: seen.report for node, seen in self._node_poller.node_reports().items() if node in answering
        }

    async def _sampled(self, volume: PlacedVolume, vdl: Lsn, cut: Lsn) -> tuple[VdlSample, ...]:
        """Return the volume's VDL samples, after storing the current one if it is due.

        The samples below the cut are removed, so that no command offers their times.
        """
        present = VdlSample(self._node_poller.deployment_clock.history().now_s, vdl)
        needed_since_s = self._trusted_s(volume) - volume.window_s

        def samples_in(state: State) -> tuple[VdlSample, ...]:
            return state.records[volume.id].vdl_samples if volume.id in state.records else ()

        def record(state: State) -> State:
            """The volume may have been renamed or deleted during this round."""
            if not state.has_volume(volume.name) or state.volume(volume.name).id != volume.id:
                return state
            return rules.record_vdl_sample(state, volume.name, present, needed_since_s, cut)

        samples = samples_in(await self._metadata.state())
        is_cut = bool(samples) and samples[0].lsn < cut <= vdl
        if not vdl or vdl < cut or not (is_cut or is_due(samples, volume.window_s, present.time_s, vdl)):
            return samples
        return samples_in(await self._metadata.change(record))


async def _all_answered(requests: Iterable[Awaitable[None]]) -> None:
    for outcome in await asyncio.gather(*requests, return_exceptions=True):
        if isinstance(outcome, BaseException) and not isinstance(outcome, VolumeError):
            raise outcome
