"""Creates volumes: forks of another volume at its current or an earlier state, and empty ones.

First the source's segments pin the read point. Then the fork is recorded in the metadata. From then on its
segments are created like those of any volume (controller.py), and each step is idempotent. The fork can be
opened once four of six segments of every group exist.
"""

import asyncio
import math
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from cluster.engine import EngineName
from control_plane.metadata.metadata import Metadata
from control_plane.probes.fan_out import gather_quorums, lacking_quorum
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.clusters.local_regions import check_not_headless
from control_plane.state.clusters.multi_writer import volume_in_use
from control_plane.state.models.core import NodeId, PlacedVolume
from control_plane.state.state import State
from control_plane.state.volumes.fork_points import (
    ANY_TIME,
    Bound,
    RestorePoint,
    groups_of_fork,
    origin_of,
    voting_slots,
)
from control_plane.state.volumes.history_starts import check_readable, inherit_history_start
from control_plane.volumes.controller import Volumes
from control_plane.volumes.past_states import PastState, PastStates
from control_plane.volumes.restore_points import RestorePointFinder
from runtime.logs import get_logger
from volume.errors import LsnCollected, QuorumLost, VolumeBusy, VolumeError
from volume.ids import GroupId
from volume.limits import SEGMENT_SIZE_BYTES

events = get_logger("control.forks")

_CREATE_TIMEOUT_S: Final = 20.0
"""A fork is deleted if it gets none of its missing segments in this time."""

_RETRY_S: Final = 0.1
_CATCH_UP_S: Final = 10.0


class Forks:
    """The operations that create forks and empty volumes."""

    def __init__(self, metadata: Metadata, rpc_clients: RpcClients, volumes: Volumes) -> None:
        self.volumes: Final = volumes
        self._metadata = metadata
        self._rpc_clients = rpc_clients
        self._points = RestorePointFinder(metadata, rpc_clients)
        self._past = PastStates(metadata, self._points, volumes.windows.reports, volumes.clock)

    async def find(self, source: str, bound: Bound | None) -> RestorePoint:
        """Return the restore point that a fork would use: the last commit within the bound, or the newest."""
        return (await self._locate(source, bound)).restore_point

    async def fork(self, source: str, name: str, bound: Bound | None = None) -> RestorePoint:
        """Fork the source at the bound or, without one, with everything that is acknowledged now.

        Raises LsnCollected, QuorumLost, VolumeBusy or InvalidRequest.
        """
        volume, restore_point, end = await self._locate(source, bound)
        origin = origin_of(volume, restore_point.point, end)
        await self._pin(volume, f"fork {name}", restore_point)
        groups = groups_of_fork(volume, restore_point.point)
        time_s = restore_point.time_us / 1e6

        def record(state: State) -> State:
            return inherit_history_start(rules.create_fork(state, name, volume, origin, groups, time_s), name)

        state = await self._metadata.change(record)
        forked = state.volume(name)
        events.info("volume.forked", volume=name, source=source, lsn=origin.lsn, epoch=forked.epoch)
        await self._create(forked)
        return restore_point

    async def create_empty(self, name: str, engine: EngineName, *, encrypted: bool = False) -> None:
        """Create an empty volume, with the segment size of the oldest volume. Raises QuorumLost."""
        state = await self._metadata.state()
        size = next((each.segment_size for each in state.volumes()), SEGMENT_SIZE_BYTES)
        volume = (await self._metadata.change(rules.create_volume, name, size, engine, encrypted)).volume(
            name
        )
        try:
            await self.volumes.add_group(name, GroupId(0), volume.epoch)
        except VolumeError:
            await self._metadata.change(rules.delete_volume, name)
            raise

    async def _locate(self, source: str, bound: Bound | None) -> PastState:
        state = await self._metadata.state()
        check_not_headless(state, source, "copy")
        if bound and bound.time_us != ANY_TIME:
            return await self._past.at(source, bound)
        is_group = bound is None and state.is_multi_writer(source)
        volume = await self.caught_up_volume() if is_group else state.volume(source)
        found = PastState(volume, *await self._points.find(volume, bound))
        check_readable(await self._metadata.state(), volume, found.restore_point.point.lsn)
        return found

    async def caught_up_volume(self) -> PlacedVolume:
        """Return a multi-writer member's volume with everything that any member has acknowledged.

        Raises VolumeBusy.
        """
        state = await self._metadata.state()
        addresses = {each.id: each.address for each in state.instances}
        best = volume_in_use(state, math.inf)
        for member in sorted(state.members_with_volume(), key=lambda each: each.volume != best):
            volume = state.volume(member.volume)
            with suppress(VolumeError):
                await self._rpc_clients.catch_up(addresses[member.id], volume.id, _CATCH_UP_S)
                return (await self._metadata.state()).volume(member.volume)
        raise VolumeBusy(
            "no writer is known to have every commit now: see `sixfold status`, or use --at to copy an"
            " earlier point in time"
        )

    async def _pin(self, volume: PlacedVolume, holder: str, restore_point: RestorePoint) -> None:
        """Pin the restore point at four of six segments of each group, until the fork is recorded."""
        addresses = {node.id: node.address for node in (await self._metadata.state()).nodes}
        slots, lsn = voting_slots(volume), restore_point.point.lsn

        async def pin(node: NodeId) -> frozenset[GroupId]:
            return (await self._rpc_clients.pin(volume.id, holder, lsn, addresses[node])).intersection(
                slots[node]
            )

        questions = {node: pin(node) for node in slots}
        answers = await gather_quorums(questions, voters := volume.placement.voters)
        for group in lacking_quorum(answers, voters):
            raise LsnCollected(
                f"cannot copy {volume.name} at lsn {lsn}: no write quorum of pg{group} can read it"
            )

    async def _create(self, forked: PlacedVolume) -> None:
        """Create the fork's segments, and return once it can be opened. On a timeout, delete the fork."""
        now = asyncio.get_running_loop().time
        count, progress_s = 0, now()
        while True:
            try:
                await self.volumes.ensure_created(forked)  # each of its requests has a deadline
                return
            except QuorumLost:
                groups = (await self._metadata.state()).volume(forked.name).placement.by_members
                before, count = count, sum(len(alike) * alike[0].created_count for alike in groups)
                if count > before:
                    progress_s = now()
                elif now() - progress_s >= _CREATE_TIMEOUT_S:
                    await self._metadata.change(rules.delete_volume, forked.name)
                    raise
            await asyncio.sleep(_RETRY_S)


def format_restore_point(restore_point: RestorePoint) -> str:
    """The time has its UTC offset, because its readers may be in other time zones."""
    return datetime.fromtimestamp(restore_point.time_us / 1e6, UTC).astimezone().isoformat(" ", "seconds")
