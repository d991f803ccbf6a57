"""Asks the segments of many protection groups, with one task for each node, until each group has a quorum of replies."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Generic, TypeVar

from runtime.loops import Signal, cancel_and_wait
from volume.errors import DeadlineExceeded, QuorumLost, StaleEpoch, StaleMembership, VolumeError
from volume.ids import LSN_ZERO, GroupId, Lsn
from volume.quorum_set import QuorumSet, count_copies
from volume_client.segment_calls import AskedSegment, OnReply

T = TypeVar("T")

AskNode = Callable[[Sequence[AskedSegment], OnReply[T]], Awaitable[None]]
"""Asks segments of one node. It is called again for those without a reply, also after a timeout, so it is idempotent."""


class QuorumRound(Generic[T]):
    """One step of opening a volume. Requests go to nodes, but quorums are counted in the slots of each group."""

    def __init__(
        self,
        groups: Mapping[GroupId, QuorumSet],
        ask: AskNode[T],
        needed: int,
        ends: Mapping[GroupId, Lsn] | None = None,
    ) -> None:
        self._groups = groups
        self._ask = ask
        self._needed = needed
        self._ends = ends or {}
        self._found: dict[GroupId, dict[str, T]] = {group: {} for group in groups}
        self._short = set(groups)
        """The groups that have no quorum yet."""
        self._progress = Signal()

    async def run(self, stall_s: float, stragglers_s: float) -> dict[GroupId, dict[str, T]]:
        """Return the replies by group and node, at most `stragglers_s` after the last group has got its quorum.

        Raises QuorumLost after `stall_s` without progress, and a segment's StaleEpoch or StaleMembership at once.
        """
        tasks = [asyncio.create_task(self._ask_node(segments)) for segments in self._by_node()]
        everyone = asyncio.gather(*tasks)
        everyone.add_done_callback(lambda _: self._progress.set())
        try:
            while self._short and not everyone.done() and await self._progress.wait(stall_s):
                pass
            if not self._short:
                await asyncio.wait([everyone], timeout=stragglers_s)
            if everyone.done():
                everyone.result()
        finally:
            await cancel_and_wait(everyone, *tasks)
        if self._short:
            members, found = self._groups[group := min(self._short)].members, self._found[group]
            lacking = {slot for each in members if each.node not in found for slot in each.slots}
            count = count_copies(self._needed, members, lambda each: lacking.isdisjoint(each.slots))
            raise QuorumLost(
                f"open volume: {count.available} of {count.total} segments of pg{group} were ready in time,"
                f" {count.needed} are needed"
            )
        return self._found

    def _by_node(self) -> list[dict[GroupId, AskedSegment]]:
        by_membership = defaultdict[int, list[GroupId]](list)
        for group, members in self._groups.items():
            by_membership[id(members)].append(group)
        nodes = defaultdict[tuple[str, str], dict[GroupId, AskedSegment]](dict)
        for alike in by_membership.values():
            members, ends = self._groups[alike[0]], [(it, self._ends.get(it, LSN_ZERO)) for it in alike]
            for member in members.members:
                asked = {group: AskedSegment(group, member, members.epoch, end) for group, end in ends}
                nodes[member.node, member.address] |= asked
        return list(nodes.values())

    async def _ask_node(self, left: dict[GroupId, AskedSegment]) -> None:
        def on_reply(segment: AskedSegment, reply: T | VolumeError) -> None:
            if not isinstance(reply, VolumeError):
                self._count(left.pop(segment.group), reply)
            elif isinstance(reply, StaleEpoch | StaleMembership):
                raise reply
            elif not isinstance(reply, DeadlineExceeded):
                del left[segment.group]

        while left:
            try:
                await self._ask(list(left.values()), on_reply)
            except (StaleEpoch, StaleMembership):
                raise
            except DeadlineExceeded:
                continue  # a new epoch would make the node repeat the work that it has done
            except VolumeError:
                return

    def _count(self, segment: AskedSegment, reply: T) -> None:
        group, found = segment.group, self._found[segment.group]
        found[segment.member.node] = reply
        if group in self._short:
            self._progress.set()
            if self._groups[group].count(found) >= self._needed:
                self._short.remove(group)
