"""Reads pages from the quickest segment that has them, and asks a second one if the first is slow (read_plan.py)."""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from runtime.clock import Clock
from runtime.metrics import Durations
from volume.errors import QuorumLost, VolumeError
from volume.ids import GroupId
from volume_client.reading.node_stream import NodeStream, PagesAnswer
from volume_client.reading.read_plan import (
    GroupRead,
    Latencies,
    ReadCandidate,
    hedge_after,
    read_order,
)
from volume_client.versions import Versions

_RECENT_S: Final = 10.0
_FAILED_S: Final = 0.1
"""A failed read counts as at least this slow. Otherwise a dead node, which refuses at once, would rank first."""


class _Asked(NamedTuple):
    stream: NodeStream
    id: int
    began_s: float


class _Answers:
    """The answers to one read, each with its node. Waiting here costs much less than a task for each node."""

    def __init__(self) -> None:
        self._arrived: list[tuple[str, PagesAnswer]] = []
        self._waiter: asyncio.Future[None] | None = None

    def put(self, node: str, answer: PagesAnswer) -> None:
        self._arrived.append((node, answer))
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def take(self, patience_s: float | None) -> list[tuple[str, PagesAnswer]]:
        """Wait for answers. Returns none if the time is over first."""
        if not self._arrived:
            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            timer = None if patience_s is None else loop.call_later(patience_s, self._wake)
            await self._waiter
            if timer is not None:
                timer.cancel()
        arrived, self._arrived = self._arrived, []
        return arrived


class SegmentChooser:
    def __init__(
        self,
        stream_to: Callable[[str], NodeStream],
        clock: Clock,
        az: str,
        candidates: Callable[[GroupId], Sequence[ReadCandidate]],
    ) -> None:
        self.times = Durations()
        self.pages_read = 0
        self._stream_to = stream_to
        self._streams: dict[str, NodeStream] = {}
        self._clock = clock
        self._az = az
        self._candidates = candidates
        self._latencies = Latencies()
        self._work: defaultdict[str, float] = defaultdict(float)
        """By node: the weight of the requests that the node has not answered yet."""

    def recent_us(self, node: str) -> int:
        """How long the node takes to answer a small read; 0 if nobody has asked it lately."""
        return round(1e6 * self._latencies.recent(node, self._clock.monotonic(), _RECENT_S))

    async def read(self, wanted: GroupRead) -> Versions:
        """If no segment gives the pages, raises the error that came last."""
        not_asked, weight, answers = deque(self._order(wanted)), wanted.weight, _Answers()
        asked: dict[str, _Asked] = {}
        reason: VolumeError | None = None
        patience_s: float | None = None
        try:
            while not_asked or asked:
                if not_asked:
                    member, now_s = not_asked.popleft().member, self._clock.monotonic()
                    node, stream = member.node, self._stream(member.address)
                    patience_s = (
                        hedge_after(self._latencies.of(node, now_s), weight, len(asked))
                        if not_asked
                        else None
                    )
                    asked[node] = _Asked(stream, stream.ask(wanted, partial(answers.put, node)), now_s)
                    self._work[node] += weight
                for node, answer in await answers.take(patience_s):
                    if not isinstance(answer, VolumeError):
                        self.pages_read += len(answer)
                        return answer
                    reason = answer
                    self._finish(node, asked.pop(node), weight, _FAILED_S)
        finally:
            for node, request in asked.items():
                self._finish(node, request, weight, 0.0)
        raise reason or QuorumLost(f"read page {wanted.pages[0]}: pg{wanted.group} has no segments")

    def _order(self, wanted: GroupRead) -> list[ReadCandidate]:
        now_s = self._clock.monotonic()
        candidates = self._candidates(wanted.group)
        expected_s = {
            each.member.node: self._latencies.of(each.member.node, now_s) * (1 + self._work[each.member.node])
            for each in candidates
        }
        return read_order(candidates, wanted.required, self._az, expected_s)

    def _stream(self, address: str) -> NodeStream:
        if address not in self._streams:
            self._streams[address] = self._stream_to(address)
        return self._streams[address]

    def _finish(self, node: str, request: _Asked, weight: float, least_s: float) -> None:
        """The request was answered, or another node was quicker."""
        request.stream.forget(request.id)
        self._work[node] -= weight
        now_s = self._clock.monotonic()
        took_s = now_s - request.began_s
        self._latencies.observe(node, max(least_s, took_s / weight), now_s)
        self.times.observe(took_s)

    async def close(self) -> None:
        for stream in self._streams.values():
            await stream.close()
