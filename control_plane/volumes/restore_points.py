"""Finds a restore point at a volume's segments: the newest durable commit, or the last before a time.

The writer continues in the meantime, so the segments' responses are not from the same instant. That is why
they are queried twice: first for the end of the log, and then, until four of six have all of that log, for
what they have up to that end.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from control_plane.metadata.metadata import Metadata
from control_plane.probes.fan_out import gather_quorums
from control_plane.probes.rpc_clients import RpcClients
from control_plane.probes.segment_batches import SegmentBatches
from control_plane.state.models.core import NodeId, PlacedVolume
from control_plane.state.volumes.fork_points import (
    ANY_TIME,
    Bound,
    CommitLookup,
    LogEnd,
    RestorePoint,
    durable_point,
    end_of_log,
    has_log_after,
    is_retained,
    is_searched,
    last_commit,
    neighbors,
    voting_slots,
)
from runtime.time_search import stamp_at
from volume.commit_stamps import Neighbors
from volume.errors import LsnCollected, QuorumLost, VolumeBusy, VolumeError
from volume.ids import GroupId
from volume.read_point import ReadPoint
from volume.recovery import SegmentTail

T = TypeVar("T", SegmentTail, CommitLookup)

_POINT_S: Final = 5.0
"""How long the newest commit may take to become durable."""

_SEARCH_S: Final = 20.0
"""The limit for a whole search. Each backward clock jump adds lookups, for which nodes read whole layers."""

_GROUP_S: Final = 0.1
"""Each protection group adds this to that limit, because all groups may have log to search."""

_LONG_ROUND_S: Final = 1.0
"""Once a round of requests has lasted this long, each reply counts as progress. Those of a quick poll do not."""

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
        reason: VolumeError = VolumeBusy("its last commit is not on a write quorum of disks yet")
        loop = asyncio.get_running_loop()
        latest_s = loop.time() + _SEARCH_S + _GROUP_S * (len(volume.groups) - 1)

        def on_progress() -> None:
            if not deadline.expired():
                deadline.reschedule(min(loop.time() + _POINT_S, latest_s))

        search = _Search(self._metadata, self._rpc_clients, volume, on_progress)
        try:
            async with asyncio.timeout(_POINT_S) as deadline:
                while True:
                    try:
                        end = await search.end_of_log()
                        if (restore_point := await search.find_up_to(end, bound, until_us)) is not None:
                            return restore_point, end
                    except QuorumLost as error:
                        reason = error
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise type(reason)(f"cannot read {volume.name}: {reason}") from None


class _Search:
    """The rounds of requests for one restore point."""

    def __init__(
        self,
        metadata: Metadata,
        rpc_clients: RpcClients,
        volume: PlacedVolume,
        on_progress: Callable[[], None],
    ) -> None:
        self._metadata = metadata
        self._rpc_clients = rpc_clients
        self._volume = volume
        self._on_progress = on_progress
        self._voters = volume.placement.voters
        self._slots = voting_slots(volume)

    async def end_of_log(self) -> LogEnd:
        found = await self._ask_all(SegmentBatches.tails)
        return end_of_log([tail for tails in found.values() for tail in tails], self._voters)

    async def find_up_to(self, end: LogEnd, bound: Bound | None, until_us: int) -> RestorePoint | None:
        """Find the restore point up to `end`. Returns None if the search must be repeated."""
        newest, found = await self._until_durable(end)
        if newest is None:
            return None
        newest_stamp = last_commit(newest, found).time_us
        if bound is None:
            return RestorePoint(newest, newest_stamp)

        async def neighbors_of(stamp: int) -> Neighbors:
            asked = Bound(newest.lsn, stamp, wants_next=True)
            found = neighbors(newest, await self._find_commits(asked, end))
            self._on_progress()
            return found

        stamp = ANY_TIME
        if bound.time_us != ANY_TIME:
            stamp = await stamp_at(neighbors_of, newest_stamp, bound.time_us, until_us)
        within = Bound(min(bound.lsn, newest.lsn), stamp)
        if not is_searched(newest, searched := await self._find_commits(within, end)):
            return None
        commit = last_commit(newest, searched)
        past = LogEnd(commit.lsn, end.timeline, {}, end.written)
        point, found = await self._until_durable(past)
        if point is None:
            return None
        is_last = commit.lsn == within.lsn or has_log_after(commit.lsn, newest, searched)
        if not (commit.lsn and is_last and is_retained(found, self._voters)):
            raise LsnCollected(f"the history of {self._volume.name} does not go back that far")
        return RestorePoint(point, commit.time_us)

    async def _until_durable(self, end: LogEnd) -> tuple[ReadPoint | None, dict[GroupId, list[CommitLookup]]]:
        """Poll until four of six segments of each group have the log up to `end`."""
        while True:
            found = await self._find_commits(Bound(end.lsn, ANY_TIME), end)
            if (point := durable_point(end, found, self._voters)) is not None:
                return point, found
            if any(each.promised > end.timeline.epoch for answers in found.values() for each in answers):
                return None, found
            await asyncio.sleep(_POLL_S)

    async def _find_commits(self, bound: Bound, end: LogEnd) -> dict[GroupId, list[CommitLookup]]:
        return await self._ask_all(lambda node, groups: node.commits(groups, bound, end.timeline))

    async def _ask_all(
        self, question: Callable[[SegmentBatches, list[GroupId]], Awaitable[dict[GroupId, T]]]
    ) -> dict[GroupId, list[T]]:
        """Query every voting segment. Returns the responses that arrive in time, by group."""
        nodes = {node.id: node for node in (await self._metadata.state()).nodes}
        now = asyncio.get_running_loop().time
        long_s = now() + _LONG_ROUND_S

        def on_reply() -> None:
            if now() >= long_s:
                self._on_progress()

        async def ask(node: NodeId) -> dict[GroupId, T]:
            slots, batches = (
                self._slots[node],
                SegmentBatches(self._rpc_clients, self._volume.id, nodes[node], on_reply),
            )
            answers = await question(batches, list(slots))
            return {group: each for group, each in answers.items() if each.slot == slots.get(group)}

        found: dict[GroupId, list[T]] = {group: [] for group in self._voters}
        questions = {node: ask(node) for node in self._slots}
        for answers in (await gather_quorums(questions, self._voters)).values():
            for group, answer in answers.items():
                found[group].append(answer)
        return found
