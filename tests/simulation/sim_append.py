"""Performs the runs of a storage node's fast path with the twin, on simulated streams and disks.

This is the simulation's counterpart of storage_node/native_append.py.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Final

from runtime.fast_path import FileEnd
from runtime.files.disk import QUICK_SYNC_S
from storage_node.fast_append import AppendGrant, AppendReport
from storage_node.node import StorageNode
from tests.simulation.append_twin import AppendTwin
from tests.simulation.process import Process
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import LentStream

Book = Callable[[AppendReport | Exception], None]

_ENDS: Final = 0.1
"""The chance that a run ends after a step."""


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
        return _Run(self, grant, end, book).begin()


class _Run:
    """One run of the twin, connected to simulated streams and a simulated file."""

    def __init__(self, owner: SimAppend, grant: AppendGrant, end: FileEnd, book: Book) -> None:
        self._owner = owner
        self._process = owner.process
        self._grant = grant
        self._end = end
        self._book = book
        self._file = owner.disk.lent
        self._size = 0
        self._error: OSError | None = None
        self._lent = [index for index, writer in enumerate(grant.writers) if writer.stream.can_lend]
        self._writers = [grant.writers[index] for index in self._lent]
        self._streams = [LentStream(writer.stream) for writer in self._writers]
        limits = grant.room, grant.frame_bytes_max, QUICK_SYNC_S
        self._twin = AppendTwin(self._writers, self._streams, self._begin_sync, *limits)

    def begin(self) -> bool:
        if not self._twin.begin(self._grant.message):
            return False
        for stream in self._streams:
            stream.lend(self._step, self._process)
        self._process.begin_run(self._finish)
        return True

    def _begin_sync(self, data: bytes) -> None:
        self._process.is_blocked = True
        took_s = self._owner.disk.sync_time_s()
        try:
            self._file.write_lent(self._end.offset + self._size, (self._end.encrypt or bytes)(data))
        except OSError as error:
            self._error, took_s = error, 0.0
        self._size += len(data)
        asyncio.get_running_loop().call_later(took_s, self._on_synced, took_s, context=self._process.outside)

    def _on_synced(self, took_s: float) -> None:
        self._process.is_blocked = False
        try:
            self._file.sync_now()
        except OSError as error:
            self._error = error
        if self._error is not None:
            self._process.end_run()
            return
        self._twin.on_synced(took_s)
        self._check_promises()
        if not self._twin.goes_on or self._process.held or self._owner.rng.random() < _ENDS:
            self._process.end_run()
        else:
            self._step()

    def _step(self) -> None:
        if self._process.run != self._finish or self._process.is_blocked:
            return
        self._twin.on_readable([index for index, stream in enumerate(self._streams) if stream.is_readable])
        if not (self._twin.goes_on or self._process.is_blocked):
            self._process.end_run()

    def _check_promises(self) -> None:
        for appended in self._twin.report().appended:
            writer, node = self._writers[appended.writer], self._owner.node
            promised = node.host.segments[writer.volume, appended.group].chain.promised
            if promised > writer.epoch:
                raise AssertionError(
                    f"{node.id} has promised epoch {promised}, and acknowledged {writer.epoch}"
                )

    def _finish(self) -> None:
        if self._error is not None:
            self._book(self._error)
            for writer in self._writers:
                writer.stream.cancel()
        else:
            appended, sync_times = self._twin.report()
            self._grant.file.on_appended(self._size, sync_times)
            appended = [each._replace(writer=self._lent[each.writer]) for each in appended]
            self._book(AppendReport(appended, sync_times))
            self._owner.counts["fast_appends"] += len(sync_times)
        for stream in self._streams:
            stream.take_back()
