"""Finds a restore point at a volume's segments: the newest durable commit, or the last before a time.

The writer continues in the meantime, so the segments' responses are not from the same instant. That is why
they are queried twice: first for the end of the log, and then, until four of six have all of that log, for
what they have up to that end.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from control_plane.metadata.metadata import Metadata
from control_plane.probes.fan_out import gather_responses
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import PlacedVolume
from control_plane.state.volumes.fork_points import (
    ANY_TIME,
    Bound,
    CommitLookup,
    LogEnd,
    RestorePoint,
    durable_point,
    end_of_log,
    is_retained,
    last_commit,
    neighbors,
)
from runtime.time_search import stamp_at
from volume.commit_stamps import Neighbors
from volume.errors import LsnCollected, QuorumLost, VolumeBusy, VolumeError
from volume.ids import GroupId
from volume.read_point import ReadPoint
from volume.recovery import SegmentTail

T = TypeVar("T")

_POINT_S: Final = 5.0
"""How long the newest commit may take to become durable."""

_SEARCH_S: Final = 20.0
"""The limit for a whole search. Each backward clock jump adds lookups, for which nodes read whole layers."""

_GROUP_S: Final = 0.03
"""Each protection group adds this to the first limit, and in proportion to the second, because its segments are asked
one by one. That is several times what they need."""

_POLL_S: Final = 0.02


class RestorePointFinder:
    """The search for restore points in a volume's log."""

    def __init__(self, metadata: Metadata, rpc_clients: RpcClients) -> None:
        self._metadata = metadata
        self._rpc_clients = rpc_clients

    async def find(
        self, volume: PlacedVolume, bound: Bound | None, until_us: int = ANY_TIME
    ) -> tuple[RestorePoint, LogEnd]:
        """Return the last commit within the bound, or the newest one without a bound, and the end of the log.

        `until_us` is as in `stamp_at`. Raises LsnCollected, QuorumLost, VolumeBusy or InvalidRequest.
        """
        reason: VolumeError = VolumeBusy("its last commit is not on four of six disks yet")
        loop = asyncio.get_running_loop()
        point_s = _POINT_S + _GROUP_S * (len(volume.groups) - 1)
        latest_s = loop.time() + _SEARCH_S * point_s / _POINT_S

        def on_progress() -> None:
            deadline.reschedule(min(loop.time() + point_s, latest_s))

        try:
            async with asyncio.timeout(point_s) as deadline:
                while True:
                    try:
                        end = end_of_log(await self._ask_for_tails(volume), [g.id for g in volume.groups])
                        if (
                            restore_point := await self._find_up_to(volume, end, bound, until_us, on_progress)
                        ) is not None:
                            return restore_point, end
                    except QuorumLost as error:
                        reason = error
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise type(reason)(f"cannot read {volume.name}: {reason}") from None

    async def _find_up_to(
        self,
        volume: PlacedVolume,
        end: LogEnd,
        bound: Bound | None,
        until_us: int,
        on_progress: Callable[[], None],
    ) -> RestorePoint | None:
        """Find the restore point up to `end`. Returns None if a newer writer has opened the volume since."""
        newest, found = await self._until_durable(volume, end)
        if newest is None:
            return None
        newest_stamp = last_commit(newest, found).time_us
        if bound is None:
            return RestorePoint(newest, newest_stamp)

        async def neighbors_of(stamp: int) -> Neighbors:
            asked = Bound(newest.lsn, stamp, wants_next=True)
            found = neighbors(newest, await self._find_commits(volume, asked, end))
            on_progress()
            return found

        stamp = ANY_TIME
        if bound.time_us != ANY_TIME:
            stamp = await stamp_at(neighbors_of, newest_stamp, bound.time_us, until_us)
        within = Bound(min(bound.lsn, newest.lsn), stamp)
        commit = last_commit(newest, await self._find_commits(volume, within, end))
        past = LogEnd(commit.lsn, end.timeline, {}, end.written)
        point, found = await self._until_durable(volume, past)
        if point is None:
            return None
        if not commit.lsn or not is_retained(found):
            raise LsnCollected(f"the history of {volume.name} does not go back that far")
        return RestorePoint(point, commit.time_us)

    async def _until_durable(
        self, volume: PlacedVolume, end: LogEnd
    ) -> tuple[ReadPoint | None, dict[GroupId, list[CommitLookup]]]:
        """Poll until four of six segments of each group have the log up to `end`."""
        while True:
            found = await self._find_commits(volume, Bound(end.lsn, ANY_TIME), end)
            if (point := durable_point(end, found)) is not None:
                return point, found
            if any(each.promised > end.timeline.epoch for answers in found.values() for each in answers):
                return None, found
            await asyncio.sleep(_POLL_S)

    async def _find_commits(
        self, volume: PlacedVolume, bound: Bound, end: LogEnd
    ) -> dict[GroupId, list[CommitLookup]]:
        answers = await self._ask_all(
            volume,
            lambda group, address: self._rpc_clients.look_back(
                volume.id, group, bound, end.timeline, address
            ),
        )
        found: dict[GroupId, list[CommitLookup]] = {group.id: [] for group in volume.groups}
        for group, slot, answer in answers:
            if answer.slot == slot:
                found[group].append(answer)
        return found

    async def _ask_for_tails(self, volume: PlacedVolume) -> list[SegmentTail]:
        answers = await self._ask_all(
            volume, lambda group, address: self._rpc_clients.tell_tail(volume.id, group, address)
        )
        return [tail for _, slot, tail in answers if tail.slot == slot]

    async def _ask_all(
        self, volume: PlacedVolume, question: Callable[[GroupId, str], Coroutine[Any, Any, T]]
    ) -> list[tuple[GroupId, int, T]]:
        """Query every voting segment. Returns the group, slot and response of those that respond in time."""
        addresses = {node.id: node.address for node in (await self._metadata.state()).nodes}
        voters = [(group.id, member) for group in volume.groups for member in group.voters]
        answers = await gather_responses(question(group, addresses[member.node]) for group, member in voters)
        return [
            (group, member.slot, answer)
            for (group, member), answer in zip(voters, answers, strict=True)
            if answer is not None
        ]
