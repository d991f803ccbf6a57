"""The grant and booking phases of the storage node's fast path (runtime/fast_path.py).

A run accepts the log messages of the granted writers as long as each frame is valid and continues the chain of a
granted segment. It appends them to the hot log, syncs once for all that arrived together, and then acknowledges them.
Any other message ends the run, and stays in its stream for the general path.
"""

import errno
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from runtime.files.disk import File
from runtime.rpc.transport import Stream
from storage_node.log.bulk_file import BULK_FRAME_BYTES
from storage_node.store.flusher import Flusher
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.ids import Epoch, GroupId, Lsn, VolumeId
from volume.limits import KIB

WRITERS_MAX: Final = 16
SEGMENTS_MAX: Final = 8
"""The limits of one run, as in native/storage/append.c: the number of writers, and of segments for each."""

_RUN_BYTES_MAX: Final = 256 * KIB
_BUSY_S: Final = 0.2
"""A run also serves the other writers that have sent log this recently."""


class GrantedWriter(NamedTuple):
    """A writer that a run may serve, with the SCL of each of its granted segments."""

    stream: Stream
    volume: VolumeId
    epoch: Epoch
    scls: list[tuple[GroupId, Lsn]]


class AppendGrant(NamedTuple):
    """What one run of the fast path may use: the writers' streams, and the end of the hot log."""

    message: bytes
    """The message that starts the run. It is from the first writer, and is already removed from its stream."""
    writers: list[GrantedWriter]
    file: File
    room: int
    """The maximum number of bytes that the run may append."""
    frame_bytes_max: int


class Appended(NamedTuple):
    """The frames that one segment has received in a run. They are synced and acknowledged."""

    writer: int
    """An index into the grant's writers."""
    group: GroupId
    frames: list[bytes]
    last_lsns: list[Lsn]
    records: int
    vdl: Lsn
    read_floor: Lsn


class AppendReport(NamedTuple):
    """The result of one run: the appended frames, and the latency of each sync."""

    appended: Sequence[Appended]
    sync_times: Sequence[float]


RunAppend = Callable[[AppendGrant, Callable[[AppendReport | Exception], None]], bool]
"""Performs a run, and passes its report to the callback before any other code of the node runs. It returns False, and
does nothing, if the grant's message is not ordinary log or the disk is slow."""


class Writer(Protocol):
    """What the fast path needs from a ConnectedWriter."""

    stream: Stream
    volume: VolumeId
    epoch: Epoch

    def ordinary_segments(self) -> Iterable[SegmentStore]:
        """Return the writer's recently used segments for which it needs no reply other than their SCL."""


class FastAppend:
    """Decides when the fast path may run, and applies each run's report to the segments and the hot log."""

    def __init__(self, host: SegmentHost, flusher: Flusher, run: RunAppend) -> None:
        self.batches = 0
        self._host = host
        self._flusher = flusher
        self._run = run
        self._busy: dict[Writer, float] = {}
        """When each writer last sent log."""

    def take(self, writer: Writer, message: bytes) -> bool:
        """Serve this message and those that follow. Return False if the general path must serve it."""
        now_s = self._busy[writer] = self._host.clock.monotonic()
        if len(self._busy) > 1:
            self._busy = {each: at_s for each, at_s in self._busy.items() if now_s - at_s < _BUSY_S}
        if not (first := self._granted(writer)) or not self._flusher.admits(0):
            return False
        series = self._host.log.series_of(writer.volume)
        if (file := self._host.log.synced_file(series)) is None:
            return False
        granted = {writer: first}
        for other in self._busy:
            # Two streams of one writer may be open briefly, and a chain must have only one source.
            is_new = all(other.volume != each.volume for each in granted)
            fits = len(granted) < WRITERS_MAX and self._host.log.series_of(other.volume) == series
            if is_new and fits and (grant := self._granted(other)):
                granted[other] = grant
        grant_of_run = AppendGrant(
            message, list(granted.values()), file, _RUN_BYTES_MAX, BULK_FRAME_BYTES - 1
        )
        return self._run(grant_of_run, lambda report: self._book(list(granted), report))

    def forget(self, writer: Writer) -> None:
        self._busy.pop(writer, None)

    def _granted(self, writer: Writer) -> GrantedWriter | None:
        scls = [
            (segment.id.group, segment.chain.scl)
            for segment in writer.ordinary_segments()
            if segment.is_settled and not self._host.log.has_bulk_file(segment.key)
        ]
        return GrantedWriter(writer.stream, writer.volume, writer.epoch, scls) if scls else None

    def _book(self, writers: list[Writer], report: AppendReport | Exception) -> None:
        host = self._host
        if isinstance(report, Exception):
            # The end of the file is now unknown. The next start replays it.
            error = report if isinstance(report, OSError) else OSError(errno.EIO, repr(report))
            host.log.failed = error
            host.fail_all(error)
            for segment in host.segments.values():
                host.notify_watchers(segment)
            return
        now_s, size, last_lsns = host.clock.monotonic(), 0, {}
        for index, group, frames, ends, records, vdl, read_floor in report.appended:
            writer = writers[index]
            segment = host.segments[writer.volume, group]
            size += segment.on_appended(frames, ends, records)
            segment.on_writer_message(writer.epoch, vdl, read_floor)
            segment.on_streamed(now_s)
            last_lsns[segment.key] = ends[-1]
            self._busy[writer] = now_s
        self.batches += len(report.sync_times)
        self._flusher.admits(size)
        host.log.on_appended(host.log.series_of(writers[0].volume), last_lsns, size, report.sync_times)
        host.on_batches(len(report.sync_times))
