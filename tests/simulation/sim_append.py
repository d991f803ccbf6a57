"""Performs the runs of a storage node's fast path with the C loop, on simulated streams and disks.

This is the simulation's counterpart of storage_node/native_append.py.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from native import core
from proto.storage_pb2 import AppendReply
from runtime.fast_path import Channel, FileEnd
from runtime.rpc.log_messages import encode_log, read_log
from storage_node.fast_append import AppendGrant, AppendReport, GrantedWriter
from storage_node.native_append import AppendRun
from storage_node.node import StorageNode
from tests.simulation.process import Process
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_io import LOOP, FastRun, SimIo
from tests.simulation.sim_transport import LentStream
from volume.frame import encode_frame, frame_records
from volume.redo_record import encode_record

Book = Callable[[AppendReport | Exception], None]

_ENDS: Final = 0.1
"""The chance that a run ends after a step."""

_STALE_FRAMES: Final = 0.02
"""The chance that a run is first offered its log with an earlier epoch. No correct writer would send that."""


class SimAppend:
    """The simulation's implementation of storage_node.fast_append.RunAppend."""

    def __init__(self, process: Process, disk: SimDisk, rng: random.Random, counts: Counter[str]) -> None:
        self.process = process
        self.disk = disk
        self.rng = rng
        self.counts = counts
        self.node: StorageNode

    def __call__(self, grant: AppendGrant, book: Book) -> bool:
        if not grant.writers[0].stream.can_lend or (end := grant.file.lend_end()) is None:
            return False
        if self.rng.random() < _STALE_FRAMES and (stale := _with_earlier_epoch(grant.message)):
            is_taken = _Run(self, grant._replace(message=stale), end, book).begin()
            assert not is_taken, f"{self.node.id} has appended a frame of an earlier epoch"
        return _Run(self, grant, end, book).begin()


def _with_earlier_epoch(message: bytes) -> bytes | None:
    if not (log := read_log(message)):
        return None
    head, frame = log[0][0]
    records = list(map(encode_record, frame_records(frame)))
    stale = encode_frame(head.volume, head.group, head.epoch - 1, records, log[1])
    return encode_log(head.volume, head.epoch, log[1], [stale])


class _Run:
    """One run, and the simulated file to which it appends."""

    def __init__(self, owner: SimAppend, grant: AppendGrant, end: FileEnd, book: Book) -> None:
        self._owner = owner
        self._grant = grant
        self._end = end
        self._book = book
        self._file = owner.disk.lent
        self._size = 0
        self._io = SimIo(owner.process, owner.node.host.clock)
        self._run = FastRun(self._io, owner.rng, _ENDS, self._finish)
        self._lent = [index for index, writer in enumerate(grant.writers) if writer.stream.can_lend]
        self._writers = [grant.writers[index] for index in self._lent]
        self._streams = [
            LentStream(writer.stream, owner.process, self._run.resume, partial(self._check_promise, writer))
            for writer in self._writers
        ]

    def begin(self) -> bool:
        grant, end = self._grant, self._end._replace(fd=self._io.open(self))
        channels = [Channel(self._io.open(stream)) for stream in self._streams]
        run = AppendRun(grant.message, self._writers, channels, end, LOOP, grant.room, grant.frame_bytes_max)
        self._run.start(core.run_append, run)
        return self._run.is_active or self._run.result is not None

    def write_at(self, offset: int, data: bytes) -> None:
        self._file.write_lent(offset, data)
        self._size += len(data)

    def sync(self) -> None:
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._owner.disk.sync_time_s()
        while loop.time() < until_s:
            self._run.wait(until_s, is_blocked=True)
            if not self._owner.process.alive:
                raise OSError("the process was killed")
        self._file.sync_now()

    def _check_promise(self, writer: GrantedWriter, reply: bytes) -> None:
        node, (group,) = self._owner.node, AppendReply.FromString(reply).group
        promised = node.host.segments[writer.volume, group].chain.promised
        assert promised <= writer.epoch, (
            f"{node.id} has promised epoch {promised}, and acknowledged {writer.epoch}"
        )

    def _finish(self, result: Any) -> None:
        leftovers = [(b"", b"")] * len(self._streams)
        if isinstance(result, OSError):
            self._book(result)
            for writer in self._writers:
                writer.stream.cancel()
        elif result is not None:
            appended, sync_times, leftovers = result
            self._grant.file.on_appended(self._size, sync_times)
            self._book(AppendReport([(self._lent[index], *rest) for index, *rest in appended], sync_times))
            self._owner.counts["fast_appends"] += len(sync_times)
        for stream, leftover in zip(self._streams, leftovers, strict=True):
            stream.take_back(*leftover)
