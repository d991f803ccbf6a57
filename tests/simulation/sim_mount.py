"""Serves the requests of log_programs.py: on the writer's fast paths with the twins, or else on the general path.

This is the simulation's counterpart of db_instance/mount/server.py and native_commit.py. Its callers run outside the
instance's event loop (`Process.outside`), as programs do.
"""

import asyncio
import itertools
import random
import struct
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from db_instance.files import PagesMissing, VolumeTooSmall
from db_instance.files.file_names import Purpose
from db_instance.files.pages import PAGE
from db_instance.mount import protocol
from db_instance.mount.protocol import ANSWER_HEADER_BYTES, HEADER_BYTES, Operation
from db_instance.volume_io.fast_commit import CommitGrant, FastCommit
from db_instance.volume_io.fast_tables import FastTables, TableGrant
from db_instance.volume_io.remote_reads import RemoteReads
from runtime.clock import Clock
from runtime.fast_path import PageFile
from tests.simulation.commit_twin import CommitTwin, Outcome, fuse_request
from tests.simulation.open_files import OpenFiles
from tests.simulation.process import Process
from tests.simulation.sim_reads import SimReads
from tests.simulation.sim_transport import LentStream
from tests.simulation.table_twin import TableTwin
from volume.ids import Lsn
from volume_client.local.cache import LocalCache
from volume_client.local.index import hash_pages
from volume_client.page_cache import BYTES_PER_PAGE
from volume_client.places import NO_CACHE
from volume_client.writing import send_queue

_ENDS: Final = 0.03
"""The chance that a run ends after a step."""

_WITHOUT_CACHE: Final = 0.6
"""The chance that a grant lacks the local cache, which would leave few reads for storage."""

_SPLITS: Final = 0.05
_PIECE_BYTES: Final = 512
_REQUEST_S: Final = 0.0002
_HEDGE_SLACK_S: Final = 0.001


def _hash_in(local: LocalCache, page: int) -> bytes:
    cache = local.lend()
    return protocol.NUMBER.pack(cache.hashes[page % cache.slots])


class SimMount:
    """A mount that dispatches each request to the fast path or the general path."""

    def __init__(
        self,
        files: OpenFiles,
        process: Process,
        clock: Clock,
        rng: random.Random,
        counts: Counter[str],
        check_durable: Callable[[Lsn], None],
        *,
        has_fast_path: bool,
    ) -> None:
        """`check_durable` is called with the LSN up to which the reply to an fdatasync has guaranteed
        durability.
        """
        self._files = files
        self._volume_files = files.volume_files
        self._tree = files.volume_files.tree
        self._volume = files.volume_files.volume
        self._process = process
        self._clock = clock
        self._rng = rng
        self._counts = counts
        self._check_durable = check_durable
        self._fast = FastCommit(self._tree, self._volume.fast_log) if has_fast_path else None
        self._fast_tables = FastTables(self._volume_files)
        threads = SimReads(process, self._answer, self._book_remote)
        self._remote = RemoteReads(
            self._volume_files, threads, self._take_back, lambda _: None, misses_to_connect=1
        )
        self._tables = TableTwin(
            self._grant_table, self._book_tables, self._load, self._answer, threads, self._remote.route
        )
        self._loop = asyncio.get_running_loop()
        self._uniques = itertools.count(1)
        self._answers: dict[int, asyncio.Future[bytes | Lsn | None]] = {}
        """By `unique`. An LSN means that the run has ended, and the fdatasync must wait for that LSN.
        None returns a read to the general path."""
        self._request = b""
        self._twin: CommitTwin | None = None
        self._grant: CommitGrant
        self._streams: list[LentStream] = []
        self._opened: set[int] = set()
        self._logged_bytes = Counter[int]()
        """By table: how many of its first bytes a log may overtake."""

    async def open(self, path: str, size: int) -> int:
        """Create the file and its directory if they are missing.

        Extend the file to at least this size, with a hole.
        """

        async def general() -> int:
            folder, _, name = path.rpartition("/")
            if not await self._files.exists(folder):
                await self._files.make_folder(folder)
            ino, parent = await self._files.open(path, create=True), await self._files.find(folder)
            if folder:
                self._tree.note_name(await self._files.find(""), folder.encode(), parent)
            self._tree.note_name(parent, name.encode(), ino)
            self._opened.add(ino)
            if await self._files.size(ino) < size:
                await self._files.truncate(ino, size)
            await self._files.sync(ino)
            return ino

        return await self._process.spawn(general)

    async def allow_overtaking(self, ino: int, built_below: int) -> None:
        """Declare indexes as built. In this table, each block's number is the ID of its index."""

        async def general() -> None:
            self._tree.order.indexes.built_below = built_below
            self._logged_bytes[ino] = built_below * self._tree.file_names.block_bytes

        await self._process.spawn(general)

    async def write(self, ino: int, offset: int, data: bytes) -> None:
        """The kernel may send a write in two pieces (open_files.py)."""
        if len(data) > _PIECE_BYTES and self._rng.random() < _SPLITS:
            cut = self._rng.randrange(_PIECE_BYTES, len(data), _PIECE_BYTES)
            await self._write(ino, offset, data[:cut])
            offset, data = offset + cut, data[cut:]
        await self._write(ino, offset, data)

    async def _write(self, ino: int, offset: int, data: bytes) -> None:
        body = protocol.READ.pack(0, offset, len(data)) + data
        await self._ask(Operation.WRITE, ino, body, partial(self._files.write, ino, offset, data))

    async def read(self, ino: int, offset: int, size: int) -> bytes:
        body = protocol.READ.pack(0, offset, size)
        return await self._ask(Operation.READ, ino, body, partial(self._files.read, ino, offset, size))

    async def sync(self, ino: int, *, data_only: bool = True) -> None:
        body = struct.pack("<8xI4x", data_only)
        await self._ask(Operation.FSYNC, ino, body, partial(self._files.sync, ino, data_only=data_only))

    async def evict(self, ino: int, size: int) -> None:
        """Evict a file's pages from the instance's memory, and connect to the nodes, as many reads of other pages would."""

        async def general() -> None:
            runs = await self._volume_files.call(self._tree.runs_in, ino, 0, size)
            cache = self._volume.runs.cache
            for page in (pages := sorted(cache.present(itertools.chain(*runs)))):
                cache._pages.move_to_end(page, last=False)
            usual, cache._pages_max = cache._pages_max, cache.size_bytes // BYTES_PER_PAGE - len(pages)
            cache.trim()
            cache._pages_max = usual
            for run in runs[:1] if self._fast else ():
                candidates = self._volume._nodes.candidates(self._volume.fast_log.group_of(run.start))
                self._remote._connections.want([each.member for each in candidates], self._loop.time())

        await self._process.spawn(general)

    async def _ask(self, operation: int, ino: int, body: bytes, general: Callable[[], Awaitable[Any]]) -> Any:
        await asyncio.sleep(self._rng.uniform(0, _REQUEST_S))
        self._check_local_cache()
        unique = next(self._uniques)
        self._request = fuse_request(operation, unique, ino, body)
        answer = self._answers[unique] = self._loop.create_future()
        if not (
            self._offer()
            or self._offer_to_tables()
            or (self._begin_run(operation, ino, body) and self._offer())
        ):
            del self._answers[unique]
            return await self._process.spawn(general)
        if isinstance(found := await answer, bytes):
            return found
        if found is None:
            return await self._process.spawn(general)
        await self._process.spawn(partial(self._volume.durable, found))
        return self._check_durable(found)

    def _check_local_cache(self) -> None:
        """Check that the local cache lists each page that is also in memory with its newest version, which is durable."""
        if (local := self._volume.runs.local) is not None:
            for page, (lsn, data) in self._volume.runs.cache.singles.items():
                if local.has(range(page, page + 1)):
                    assert hash_pages(data) == _hash_in(local, page), (
                        f"the local cache has an old page {page}"
                    )
                    assert lsn <= self._volume.vdl, f"the local cache has page {page} before it is durable"

    # Runs

    def _offer_to_tables(self) -> bool:
        """Serve the request in a run of the fast path of tables."""
        is_served = self._fast is not None and self._tables.serve(self._request) != Outcome.REFUSED
        self._tables.book()
        return is_served

    def _grant_table(self, ino: int) -> TableGrant | None:
        grant = self._fast_tables.grant(ino)
        if grant is None or self._rng.random() >= _WITHOUT_CACHE:
            return grant
        return grant._replace(places=grant.places._replace(cache=NO_CACHE))

    def _book_remote(self) -> None:
        before = self._volume_files.remote_reads
        self._remote.book()
        self._counts["fast_remote_reads"] += self._volume_files.remote_reads - before

    def _take_back(self, request: bytes) -> None:
        self._resolve(protocol.decode_header(request).unique, None)

    def _resolve(self, unique: int, result: bytes | None) -> None:
        if not (answer := self._answers.pop(unique)).cancelled():  # else its program was killed
            answer.set_result(result)

    def _book_tables(self, written: list, reads: int, writes: int, cached_pages: int) -> None:
        self._fast_tables.book(written, reads, writes, cached_pages)
        self._counts.update(fast_table_writes=writes, fast_cached_pages=cached_pages)

    def _load(self, file: PageFile, slot: int) -> bytes | None:
        return self._volume.runs.local._files.read_now(slot * PAGE, PAGE) or None

    def _begin_run(self, operation: int, ino: int, body: bytes) -> bool:
        if self._fast is None or operation == Operation.READ or not self._tree.is_log(ino):
            return False
        _, offset, size = protocol.READ.unpack_from(body) if operation == Operation.WRITE else (0, None, 0)
        dirty_bytes = self._tree.dirty_bytes
        grant = self._process.call(partial(self._fast.grant, ino, offset))
        self._counts["preallocations"] += self._tree.dirty_bytes > dirty_bytes
        if offset is not None:
            self._fast.on_written(ino, offset + size)
        if grant is None or not all(stream.can_lend for stream in grant.log.streams):
            return False
        self._grant, self._streams = grant, [LentStream(stream) for stream in grant.log.streams]
        for stream in self._streams:
            stream.lend(self._on_readable, self._process)
        attributes = [None] * len(grant.windows)
        self._twin = CommitTwin(
            grant, attributes, self._streams, self._answer, self._serve_other, self._clock
        )
        self._process.begin_run(self._finish)
        return True

    def _offer(self) -> bool:
        """Let the run serve the request. If it does not, it has ended."""
        if (twin := self._twin) is None:
            return False
        lsn = twin.last_lsn
        is_served = twin.on_request(self._request)
        if twin.last_lsn != lsn:
            self.check_no_table_waits()
            if twin.goes_on:  # it will then count this commit as durable by itself
                self._check_no_other_group_waits()
        if twin.last_lsn != lsn and (deadline_s := twin.deadline_s) is not None:
            self._loop.call_at(deadline_s, self._on_deadline, twin, deadline_s)
            check_s = deadline_s + _HEDGE_SLACK_S
            self._loop.call_at(check_s, self._check_hedge, twin.last_lsn, check_s)
        self._after_step(twin)
        return is_served

    def check_no_table_waits(self, *, is_checkpoint: bool = False) -> None:
        """Check the commit order when a log is committed. A crash at just that time would show it too rarely."""
        for inode in filter(None, map(self._tree.inode_in_memory, self._opened)):
            if self._tree.file_names.order and inode.purpose is Purpose.TABLE:
                file, logged = inode.content.lend(), 0 if is_checkpoint else self._logged_bytes[inode.ino]
                is_overtaken = any(page * PAGE >= logged for page in (*file.written, *file.frozen))
                assert not is_overtaken, f"a log was committed before an earlier write to table {inode.ino}"

    def _check_no_other_group_waits(self) -> None:
        """The same nodes usually get both groups' frames in order, so a crash would show this too rarely."""
        log = self._volume._log
        changed = {chain.granted.group for chain in self._twin.chains if chain.in_flight}
        for group in log.frontier.groups.keys() - changed:
            assert not list(log.unacknowledged.of(group)), f"a run has overtaken a commit of pg{group}"

    def _on_readable(self) -> None:
        twin = self._twin
        if twin is not None and (ready := [i for i in twin.watched if self._streams[i].is_readable]):
            twin.on_readable(ready)
            self._after_step(twin)

    def _after_step(self, twin: CommitTwin) -> None:
        if not twin.goes_on or self._rng.random() < _ENDS:
            self._process.end_run()
        elif any(self._streams[index].is_readable for index in twin.watched):
            self._loop.call_later(0, self._on_readable)

    def _on_deadline(self, twin: CommitTwin, deadline_s: float) -> None:
        if twin is self._twin and twin.deadline_s == deadline_s:
            self._process.end_run()

    def _answer(self, message: bytes) -> None:
        payload = message[ANSWER_HEADER_BYTES:]
        (unique,) = protocol.NUMBER.unpack_from(message, 8)
        if self._twin is not None and unique == self._twin.waiting_sync:
            self._check_durable(self._twin.last_lsn)
        self._resolve(unique, payload)

    def _serve_other(self) -> Outcome:
        """Serve a table on its fast path, or else write to a file that is not a log, if that needs no waiting."""
        if (outcome := self._tables.serve(self._request)) != Outcome.REFUSED:
            return outcome
        self._tables.book()
        header = protocol.decode_header(self._request)
        if (
            header.operation != Operation.WRITE
            or self._tree.is_log(header.node)
            or self._volume_files.is_full
        ):
            return Outcome.REFUSED
        try:
            self._tree.write(header.node, *protocol.decode_write(self._request[HEADER_BYTES:]))
        except (PagesMissing, VolumeTooSmall):
            return Outcome.REFUSED
        self._answers.pop(header.unique).set_result(b"")
        return Outcome.DONE if self._fast.holds(self._grant) else Outcome.DONE_AND_STOP

    def _finish(self) -> None:
        twin, self._twin = self._twin, None
        self._tables.book()
        log, windows = twin.report()
        self._fast.book(self._grant, log, windows)
        self._counts["fast_commits"] += len(log.commit_sizes)
        for stream in self._streams:
            stream.take_back()
        if twin.waiting_sync:
            self._answers.pop(twin.waiting_sync).set_result(self._volume.last_lsn)

    def _check_hedge(self, lsn: Lsn, due_s: float) -> None:
        """Check that a late commit was sent to every node that can accept it. A frozen writer is exempt."""
        if self._loop.time() > due_s or not self._volume.vdl < lsn <= self._volume.last_lsn:
            return
        for client in self._volume._nodes.clients.values():
            queue = client._queue
            if client._ready_stream() is not None and queue._sent_bytes < send_queue._WINDOW_BYTES:
                deferred = [frame.last_lsn for batch in queue._waiting for frame in batch.frames]
                assert lsn not in deferred, f"lsn {lsn} is late, and was not sent to {client.node}"
