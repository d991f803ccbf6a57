"""Lets the fast path of tables read from storage nodes: chooses its routes, keeps its connections, and books its reads.

    route    at its first miss in a protection group, a run asks for the LSNs and the connections to use
    read     the run sends the request; the connection's thread verifies the reply, and answers the kernel
    report   a timer collects the reads that have ended, and their pages enter the caches

A read that fails or is late returns to the general path, which asks another node, hedges, and reports errors.

The answer is the file's content at the time of the request. The kernel locks a page while it reads it, so no write
overtakes the answer in its cache. With O_DIRECT there is no such lock, but the kernel does not cache the answer.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from enum import IntEnum
from typing import Final, NamedTuple, Protocol

from db_instance.volume_io.volume_files import VolumeFiles
from runtime.rpc.socket_stream import PEER_TIMEOUT_S
from runtime.rpc.transport import Stream
from volume.errors import VolumeError
from volume.ids import GroupId, Lsn, PageNumber, group_of, page_base
from volume.quorum_set import Member
from volume_client.reading.read_batcher import ExpectedPages
from volume_client.reading.storage_access import LargeRead, StorageAccess

REPORT_S: Final = 0.1
"""How long an answered read may wait for its report. Each report ends a run of the fast path."""

_CHOICE_S: Final = 0.1
"""How long a choice of nodes is reused while no read fails."""

_UNUSED_S: Final = PEER_TIMEOUT_S / 4
"""A connection is closed after a period of this length without an answered read. So it needs no pings."""

_MISSES_TO_CONNECT: Final = 8
"""Fewer misses in such a period are not worth a connection and a thread."""

Miss = tuple[int, int, int]
"""The inode, the offset and the size of a read."""


class Route(NamedTuple):
    """How a run reads the pages of one group. native/instance/table_misses.c checks the types."""

    group: GroupId
    first_page: int
    last_page: int
    page_base: int
    common_fields: bytes
    connections: tuple[object, ...]
    """Those of the stripes' homes (volume_client/reading/homes.py)."""
    hedge_s: float
    hedge_s_per_page: float
    """A read is late after `hedge_s`, plus this for each of its pages."""
    read_lsn: Lsn
    required: Lsn
    expected: ExpectedPages


class Outcome(IntEnum):
    """How a read has ended. It mirrors `ReadOutcome` in native/instance/remote_reads.c."""

    ANSWERED = 0
    FAILED = 1
    LATE = 2
    CANCELLED = 3


class Report(NamedTuple):
    """The reads that have ended since the last report. Each is listed with its node, its seconds and its number of pages."""

    returned: list[tuple[str, float, int, Outcome, bytes]]
    """The reads that were not answered, with the kernel's requests."""
    answered: list[tuple[str, float, int, Miss]]
    pages: list[PageNumber]
    lsns: list[Lsn]
    contents: list[bytes]
    """These three describe the pages of the small reads."""
    large: list[LargeRead]
    read_lsn: Lsn
    """The lowest one of the answered reads."""


class ReadThreads(Protocol):
    """The connections' threads and their reads: native_reads.py, or the simulation's.

    Their owner calls `RemoteReads.book` whenever a report is due.
    """

    def connection(self, node: str, stream: Stream, wants_dense: bool) -> AbstractAsyncContextManager[object]:
        """Serve the replies on this stream while the context lasts. Raises VolumeError."""

    def request_report(self) -> None:
        """Make a report due now, which ends a run."""

    def collect(self, *, cancel: bool) -> Report:
        """Remove the reads that have ended or are late, or with `cancel` all. No thread answers them afterwards."""


class _Choice(NamedTuple):
    """The nodes that serve a group, until a read requires more than `scl`."""

    scl: Lsn
    unconnected: list[Member]
    route: tuple[GroupId, int, int, int, bytes, tuple[object, ...], float, float]
    """The fields of a Route that stay the same between runs."""


class RemoteReads:
    """The decisions about one mount's reads from storage on the fast path."""

    def __init__(
        self,
        files: VolumeFiles,
        threads: ReadThreads,
        serve: Callable[[bytes], None],
        on_misses: Callable[[Sequence[Miss]], None],
        misses_to_connect: int = _MISSES_TO_CONNECT,
    ) -> None:
        """`serve` is the general path. `on_misses` gets the answered reads while the local cache has free slots."""
        self._files = files
        self._threads = threads
        self._serve = serve
        self._on_misses = on_misses
        self._loop = asyncio.get_running_loop()
        self._storage = StorageAccess.of(files.volume.runs.places())
        """All unreported reads are from this volume or read snapshot."""
        self._choices: dict[GroupId, _Choice] = {}
        self._chosen_s = 0.0
        self._connections = _Connections(threads, misses_to_connect, self._choices.clear)

    def route(self, storage: StorageAccess, page: PageNumber) -> Route | None:
        """Return the route to the page's group; None if the general path must read it. A run calls this."""
        if storage is not self._storage:
            self._threads.request_report()
            return None
        batcher = storage.batcher
        if (read := storage.read_of_absent(group_of(page, batcher.pages_per_group))) is None:
            return None
        if (now_s := self._loop.time()) > self._chosen_s + _CHOICE_S:
            self._choices.clear()
            self._chosen_s = now_s
        choice = self._choices.get(read.group)
        if choice is None or choice.scl < read.required:
            choice = self._choices[read.group] = self._choose(storage, read.group, read.required)
        if choice.unconnected:
            self._connections.want(choice.unconnected, now_s)
        route = Route(*choice.route, read.read_lsn, read.required, batcher.expected)
        return route if route.connections else None

    def _choose(self, storage: StorageAccess, group: GroupId, required: Lsn) -> _Choice:
        homes, scl, hedge_s, hedge_s_per_page = storage.chooser.choose_for_fast_path(group, required)
        size, by_address = storage.batcher.pages_per_group, self._connections.by_address
        members = list({each.address: each for each in homes}.values())
        usable = [by_address[each.address] for each in members if each.address in by_address]
        connections = tuple([by_address.get(each.address, usable[0]) for each in homes]) if usable else ()
        fields = storage.chooser.stream(members[0]).common_fields if members else b""
        first, last, base = group * size + 1, (group + 1) * size, page_base(group, size)
        route = group, first, last, base, fields, connections, hedge_s, hedge_s_per_page
        return _Choice(scl, [each for each in members if each.address not in by_address], route)

    def book(self, *, cancel: bool = False) -> None:
        """Apply a report. With `cancel`, all reads in flight return to the general path. Never call this during a run."""
        storage, current = self._storage, StorageAccess.of(self._files.volume.runs.places())
        report = self._threads.collect(cancel=cancel or current is not storage)
        if current is not storage or report.returned:
            self._storage = current
            self._choices.clear()
        if storage is not None:
            self._take_back(storage, report)
            self._book_answered(storage, report)
            self._connections.open_wanted(storage)

    def _take_back(self, storage: StorageAccess, report: Report) -> None:
        for node, seconds, pages, outcome, _ in report.returned:
            if outcome != Outcome.CANCELLED:
                storage.chooser.on_fast_failure(node, seconds, pages, is_late=outcome == Outcome.LATE)
        self._files.returned_reads += len(report.returned)
        for *_, request in report.returned:
            self._serve(request)

    def _book_answered(self, storage: StorageAccess, report: Report) -> None:
        if not report.answered:
            return
        nodes, seconds, pages, misses = zip(*report.answered, strict=True)
        self._files.remote_reads += len(nodes)
        self._connections.used_nodes.update(nodes)
        storage.chooser.on_fast_reads(nodes, seconds, pages)
        versions = zip(report.lsns, report.contents, strict=True)
        storage.keep(report.read_lsn, dict(zip(report.pages, versions, strict=True)), report.large)
        if (local := storage.batcher.local) and not local.is_nearly_full:
            self._on_misses(misses)

    def close(self) -> None:
        """Drop the reads in flight. Call this before the device is closed. No thread uses it afterwards."""
        self._threads.collect(cancel=True)
        self._storage = None
        self._connections.close()


class _Connections:
    """The fast path's connections to storage nodes. They exist only while misses are frequent."""

    def __init__(self, threads: ReadThreads, misses_to_connect: int, on_change: Callable[[], None]) -> None:
        self.by_address: Final[dict[str, object]] = {}
        self.used_nodes: Final[set[str]] = set()
        """The nodes that have answered a read since their connection was last checked."""
        self._threads = threads
        self._misses_to_connect = misses_to_connect
        self._on_change = on_change
        self._wanted: list[Member] = []
        self._misses = 0
        self._counted_from_s = 0.0
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def want(self, members: Sequence[Member], now_s: float) -> None:
        """Count a miss that lacks connections to these members. A run would not notice a task, so the next report opens them."""
        if now_s > self._counted_from_s + _UNUSED_S:
            self._misses, self._counted_from_s = 0, now_s
        self._misses += 1
        if self._misses >= self._misses_to_connect and (
            new := [each for each in members if each.address not in self._tasks]
        ):
            self._wanted = new
            self._threads.request_report()

    def open_wanted(self, storage: StorageAccess) -> None:
        while self._wanted:
            member = self._wanted.pop()
            self._tasks[member.address] = asyncio.create_task(self._keep(member, storage))

    async def _keep(self, member: Member, storage: StorageAccess) -> None:
        """Keep a connection while it is used. One that fails counts as unused, which delays the next attempt."""
        shared = storage.chooser.stream(member)
        stream = shared.open_another()
        try:
            with suppress(VolumeError):
                async with self._threads.connection(member.node, stream, shared.wants_dense) as connection:
                    return await self._offer_while_used(member, connection)
            await asyncio.sleep(_UNUSED_S)
        finally:
            stream.cancel()
            del self._tasks[member.address]

    async def _offer_while_used(self, member: Member, connection: object) -> None:
        self.by_address[member.address] = connection
        self._on_change()
        self.used_nodes.add(member.node)
        try:
            while member.node in self.used_nodes:
                self.used_nodes.remove(member.node)
                await asyncio.sleep(_UNUSED_S)
        finally:
            del self.by_address[member.address]
            self._on_change()

    def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()
