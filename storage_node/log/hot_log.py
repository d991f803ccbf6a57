"""The hot log is the node's write-ahead log: the frames of all its segments, appended on arrival and synced together.

Files hot/<n>.log of about 16 MiB:

    offset  size  field     meaning
    ------  ----  --------  ------------------------------------------
         0     8  magic     "SXHOTLOG"
         8     2  format    2; in a bulk file 3
        10     2  bulk      1 in a bulk file, else 0
        12     4  crc       crc32c of the node's id
        16     n  frames    volume/frame.py, one after the other

On startup, all frames are replayed and verified. After a corrupt range, replay continues at the next valid frame. If
the last file has no valid frame after that range, a crash has torn its tail, which is truncated. Otherwise the
corruption is logged, and the peers send the lost frames. If only a file's header is corrupt, its frames are still
replayed. An open file may end in preallocated zeros, which make its syncs cheaper. After a crash they are truncated,
too. A file is removed once all its frames are in layers.

Damage can look like a torn write. So the log ends cleanly only if all frames are valid, and each shared file was closed
or ends in zeros. Otherwise the node's segments are uncertain (store/synced_file.py).

During a bulk load, all frames of a segment go to a separate file, hot/<n>.bulk.log (bulk_file.py). Its frames end where
a layer's header begins. It is never truncated, because it may also be a layer. A segment never returns to a file with a
lower number, so its frames are replayed in the order of their arrival.

The encrypted volumes of a node that also has others (mixed_disk.py) have a series of files of their own.
"""

import asyncio
import errno
import struct
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Final

from runtime.files.disk import TOO_MANY_FILES, Disk, File, UncachedFile, call_when_synced
from runtime.logs import get_logger
from storage_node.layers.layer_file import HOT_LOG_MAGIC, LAYER_MAGIC
from storage_node.log.bulk_file import BulkFile
from storage_node.mixed_disk import ENCRYPTED_LOG, is_encrypted_apart
from volume.errors import CorruptRecord, UnknownFormat
from volume.frame import HEADER_SIZE, MAGIC_BYTES, FrameHeader, check_against, check_frame, read_header
from volume.ids import GroupId, Lsn, VolumeId
from volume.limits import MIB
from volume.page import checksum

events = get_logger("storage_node.hot_log")

HOT_LOG_FORMAT: Final = 3
"""This must increase with the format of the frames. Otherwise an older frame would appear corrupt."""

_SHARED_FORMAT: Final = 2
_BULK: Final = ".bulk.log"
_HEAD: Final = struct.Struct("<8sHHI")
_FILE_BYTES: Final = 16 * MIB
_SMALL_FRAME_BYTES: Final = 16 * 1024
"""After a larger frame, preallocating more than a block costs more than it saves."""
_SMOOTHING: Final = 0.1
_RECENT_S: Final = 10.0

SegmentKey = tuple[VolumeId, GroupId]


@dataclass(slots=True, eq=False)
class LogFile:
    """One open file of the hot log."""

    name: str
    file: File
    last_lsn: dict[SegmentKey, Lsn] = field(default_factory=dict)
    """The highest LSN of each segment in this file. Once all of these are in layers, the file is removed."""
    released: bool = False
    bulk: BulkFile | None = None
    torn_at: int | None = None
    """The end of the valid frames in a bulk file whose tail a crash has torn."""


class HotLog:
    """The write-ahead log that all segments of a node share.
    It replays, appends, syncs in groups, and removes old files."""

    def __init__(self, disk: Disk, node: str) -> None:
        self._disk = disk
        self._node_crc = checksum(node.encode())
        self.files: list[LogFile] = []
        """Oldest first."""
        self._writing: dict[str, LogFile] = {}
        """By series: the shared file that receives frames."""
        self._bulk: dict[SegmentKey, LogFile] = {}
        """The bulk files that still receive frames."""
        self._new_names = False
        self._next_number = 1
        self._dirty: list[File] = []
        self._in_sync: list[File] = []
        """The files that are being synced."""
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        """The callbacks that wait for a sync, each with the `bytes_appended` that the sync must cover."""
        self._sync_task: asyncio.Task[None] | None = None
        self.failed: OSError | None = None
        self.doubt = ""
        """Why the replayed log may lack acknowledged frames, or "" if it has ended cleanly."""
        self.syncs = 0
        self.sync_s = 0.0
        """The moving average of the sync latency."""
        self._synced_at = 0.0
        self.bytes_appended = 0
        self._bytes_synced = -1
        """How many of `bytes_appended` are synced. -1 means that the replayed files must be synced, too."""

    # Opening

    def replay(self, closed_below: int | None = None) -> Iterator[tuple[FrameHeader, bytes]]:
        """Yield all valid frames, starting with the oldest file. The argument is that of the previous process, if known."""
        names = [name for name in self._disk.list("hot") if name.endswith(".log")]
        last = {name.partition(".")[2]: name for name in names if not name.endswith(_BULK)}
        for name in names:
            was_open = closed_below is not None and _number_of(name) >= closed_below
            yield from self._replay_file(name, is_last=name in last.values(), was_open=was_open)
        self._next_number = max(closed_below or 1, _number_of(names[-1]) + 1 if names else 1)

    def _replay_file(
        self, name: str, *, is_last: bool, was_open: bool
    ) -> Iterator[tuple[FrameHeader, bytes]]:
        log = LogFile(name, self._disk.open(f"hot/{name}"))
        # Bypass the page cache: after a failed sync, it still has data that is not on the disk.
        data = UncachedFile(log.file).read(0, log.file.size)
        if len(data) < _HEAD.size:
            self.doubt = f"hot/{name} has no header"
            log.file.close()
            self._disk.remove(f"hot/{name}")  # the node crashed right after it had created the file
            return
        if not self._has_head(name, data):
            events.error("hot_log.damaged", file=name, offset=0, until=_HEAD.size, reason="corrupt header")
            self.doubt = f"hot/{name} has a corrupt header"
        self.files.append(log)
        self._dirty.append(log.file)
        self._new_names = True
        frames_end = _HEAD.size
        for offset, header, frame, problem in _frames_of(log, lambda at, size: data[at : at + size]):
            until = offset + len(frame)
            if header is not None:
                _note(log, header)
                frames_end = until
                yield header, frame
                continue
            is_blank = until == len(data) and log.file.is_blank_from(offset)
            if not is_blank or name.endswith(_BULK):
                self.doubt = f"hot/{name} has no valid frame at byte {offset}"
            if until == len(data) and name.endswith(_BULK):
                log.torn_at = offset
            elif until == len(data) and is_last:
                events.info("hot_log.torn_tail_cut", file=name, offset=offset, bytes=len(frame))
                log.file.truncate(offset)
            elif is_blank:
                log.file.truncate(offset)  # the node crashed before it had removed the preallocated zeros
            else:
                events.error("hot_log.damaged", file=name, offset=offset, until=until, reason=problem)
        if was_open and frames_end == len(data) and not name.endswith(_BULK):
            self.doubt = f"hot/{name} was not closed, and does not end in zeros"

    def _head_of(self, name: str) -> bytes:
        bulk = name.endswith(_BULK)
        return _HEAD.pack(HOT_LOG_MAGIC, HOT_LOG_FORMAT if bulk else _SHARED_FORMAT, bulk, self._node_crc)

    def _has_head(self, name: str, data: bytes) -> bool:
        """Return False if the file's header is corrupt.
        Raises UnknownFormat, or CorruptRecord if the file is another node's."""
        magic, version, _, crc = _HEAD.unpack_from(data)
        own, found = self._head_of(name), data[: _HEAD.size]
        wrong = int.from_bytes(own) ^ int.from_bytes(found)
        if wrong and own.startswith(found.rstrip(b"\0")):
            return False  # a crash has torn the header: its first bytes are followed by zeros
        if magic != HOT_LOG_MAGIC or (
            wrong.bit_count() == 1 and _next_frame(data, _HEAD.size - 1) == _HEAD.size
        ):
            # One bit differs, and frames of this release follow: the header is corrupt, not of another format or node.
            return False
        if not _SHARED_FORMAT <= version <= HOT_LOG_FORMAT:
            raise UnknownFormat(
                f"open hot/{name}: format {version}, this release knows {_SHARED_FORMAT} to {HOT_LOG_FORMAT}"
            )
        if crc != self._node_crc:
            raise CorruptRecord(f"open hot/{name}: it belongs to another node")
        return True

    # Appending

    def append(self, header: FrameHeader, frame: bytes, *, bulk: bool = False) -> None:
        """Append a frame, which is durable once `synced` returns. After an OSError, every call raises it.

        `bulk` means that the frame's segment is receiving a bulk load.
        """
        if self.failed is not None:
            raise self.failed
        try:
            log = self._file_for((header.volume, header.group), bulk)
            log.file.append(frame)
            if log.bulk is None:  # without zeros at its end, a killed node would be uncertain
                log.file.preallocate(one_block=len(frame) > _SMALL_FRAME_BYTES)
        except OSError as error:
            self.failed = error
            raise
        _note(log, header)
        if log.bulk is not None:
            log.bulk.on_appended(frame)
        self.bytes_appended += len(frame)
        if log.file not in self._dirty:
            self._dirty.append(log.file)

    def _file_for(self, key: SegmentKey, bulk: bool) -> LogFile:
        series = self.series_of(key[0])
        log = self._bulk.get(key, self._writing.get(series))
        try:
            if log is not None and log.bulk is not None:
                if not bulk:
                    log = self._writing[series] = self._create(series, bulk=False)
                    del self._bulk[key]
            elif bulk:
                log = self._bulk[key] = self._create(series, bulk=True)
            elif log is None or log.file.size >= _FILE_BYTES:
                log = self._writing[series] = self._create(series, bulk=False)
        except OSError as error:
            # The current file keeps growing until the process can open files again.
            if log is None or error.errno not in TOO_MANY_FILES:
                raise
        return log

    def series_of(self, volume: VolumeId) -> str:
        """Return what follows the number in the names of the volume's files."""
        return ENCRYPTED_LOG if is_encrypted_apart(self._disk, volume) else ""

    def _create(self, series: str, *, bulk: bool) -> LogFile:
        name = f"{self._next_number:08d}{series}{_BULK if bulk else '.log'}"
        log, head = LogFile(name, self._disk.open(f"hot/{name}", create=True)), self._head_of(name)
        self._next_number += 1
        log.file.append(head)
        if bulk:
            log.bulk = BulkFile(f"hot/{name}", head, self.synced)
        self.files.append(log)
        self._new_names = True
        return log

    def has_bulk_file(self, key: SegmentKey) -> bool:
        return key in self._bulk

    def synced_file(self, series: str) -> File | None:
        """Return the file for small frames to the fast path, or None unless it has space and the whole log is synced."""
        log = self._writing.get(series)
        if log is None or log.file.size >= _FILE_BYTES or self.failed is not None:
            return None
        if self._dirty or self._in_sync or self._new_names:
            return None
        log.file.preallocate()
        return log.file

    def on_appended(
        self, series: str, last_lsns: Mapping[SegmentKey, Lsn], size: int, sync_times: Sequence[float]
    ) -> None:
        """Record that the fast path has appended this many bytes to `synced_file`, and synced them."""
        log = self._writing[series]
        for key, lsn in last_lsns.items():
            log.last_lsn[key] = max(lsn, log.last_lsn.get(key, lsn))
        self.bytes_appended += size
        for took_s in sync_times:
            self._note_sync(took_s, self.bytes_appended)

    def end_bulk_file(self, key: SegmentKey) -> BulkFile | None:
        """Stop appending to the segment's bulk file, and return it, or None if there is none."""
        if (log := self._bulk.pop(key, None)) is None:
            return None
        self._writing.pop(self.series_of(key[0]), None)  # the segment's next frames must be in a later file
        return log.bulk if self.failed is None else None

    def sync_inline(self) -> bool:
        """Sync all appended frames inline if the disk is fast. Return False if that was not done. Raises OSError."""
        if self.failed is not None:
            raise self.failed
        if self._in_sync or self._new_names or len(self._dirty) > 1:
            return False
        if not self._dirty:
            return True
        began = self._now()
        try:
            if not self._dirty[0].sync_inline():
                return False
        except OSError as error:
            self.failed = error
            raise
        self._dirty.clear()
        self._note_sync(self._now() - began, self.bytes_appended)
        return True

    @cached_property
    def _now(self) -> Callable[[], float]:
        """The event loop's clock. It is cached, because looking up the loop costs a system call."""
        return asyncio.get_running_loop().time

    def _note_sync(self, took_s: float, size: int) -> None:
        self.syncs += 1
        self._bytes_synced = size
        self._synced_at = self._now()
        self.sync_s += _SMOOTHING * (took_s - self.sync_s)

    @property
    def recent_sync_s(self) -> float:
        """The mean sync latency, or 0 if there was no sync in the last seconds."""
        return self.sync_s if self._now() - self._synced_at < _RECENT_S else 0.0

    async def synced(self) -> None:
        """Wait until all frames appended so far are durable. Raises OSError."""
        ended = asyncio.Event()
        self.after_sync(ended.set)
        await ended.wait()
        if self.failed is not None:
            raise self.failed

    def after_sync(self, call: Callable[[], None]) -> None:
        """Call this function once all frames appended so far are durable, or the log has `failed`. It must not raise.

        One sync runs at a time. All frames that arrive meanwhile share the next one (group commit).
        """
        self._waiting.append((self.bytes_appended, call))
        self._serve_waiting()

    def _serve_waiting(self) -> None:
        waiting = self._waiting
        while waiting and (
            waiting[0][0] <= self._bytes_synced
            or self.failed is not None
            or not (self._dirty or self._in_sync)
        ):
            waiting.popleft()[1]()
        if waiting and not self._in_sync:
            self._begin_sync()

    def _begin_sync(self) -> None:
        done = partial(self._on_synced, self._now(), self.bytes_appended)
        self._in_sync, self._dirty = self._dirty, []
        new_names, self._new_names = self._new_names, False
        try:
            if len(self._in_sync) == 1 and not new_names:
                self._in_sync[0].begin_sync(done)
            else:
                self._sync_task = asyncio.create_task(self._sync_files(new_names))
                call_when_synced(self._sync_task, done)
        except Exception as error:
            done(error)

    async def _sync_files(self, new_names: bool) -> None:
        for file in self._in_sync:
            await file.sync()
        if new_names:
            await self._disk.sync_folder("hot")

    def _on_synced(self, began: float, size: int, error: BaseException | None) -> None:
        self._in_sync = []
        if error is None:
            self._note_sync(self._now() - began, size)
        else:
            # After a failed fsync, the state on disk is unknown, and a retry may falsely report success. The log
            # therefore fails for good.
            why = f"not synced: {type(error).__name__}: {error}"
            self.failed = error if isinstance(error, OSError) else OSError(errno.EIO, why)
        self._serve_waiting()

    # Verification

    def verify(self, log: LogFile) -> Iterator[tuple[int, str]]:
        """Verify the file on disk. Yield the size of each frame with its problem, which is "" for a valid frame.

        Stop early if the file is removed. Raises OSError.
        """
        if log.released or self.failed is not None:
            return
        file = UncachedFile(log.file)
        if file.read(0, _HEAD.size) != self._head_of(log.name):
            yield _HEAD.size, "byte 0: corrupt header"
        for offset, _, frame, problem in _frames_of(log, file.read):
            yield len(frame), f"byte {offset} to {offset + len(frame)}: {problem}" if problem else ""

    # Rotation and removal

    def begin_file(self) -> None:
        """Rotate to a new file, so that the older files can be removed. None of them becomes a layer."""
        self._bulk.clear()
        self._writing.clear()

    def release(self, flushed: Callable[[SegmentKey], Lsn]) -> None:
        """Remove the files whose frames are all in layers.
        `flushed` returns the LSN up to which a segment's log is in layers."""
        kept = []
        for log in self.files:
            if not self._is_in_use(log) and all(lsn <= flushed(key) for key, lsn in log.last_lsn.items()):
                for key in log.last_lsn:
                    if self._bulk.get(key) is log:
                        self.end_bulk_file(key)
                log.file.close()
                log.released = True
                self._disk.remove(f"hot/{log.name}")
            else:
                kept.append(log)
        self.files = kept

    def _is_in_use(self, log: LogFile) -> bool:
        return log in self._writing.values() or log.file in self._dirty or log.file in self._in_sync

    @property
    def closed_below(self) -> int:
        """The number of the first shared file that may receive more frames, or is not synced yet."""
        names = (log.name for log in self.files if log.bulk is None and self._is_in_use(log))
        return min(map(_number_of, names), default=self._next_number)

    @property
    def size_bytes(self) -> int:
        return sum(log.file.size for log in self.files)

    def close(self) -> None:
        self.begin_file()
        for log in self.files:
            log.file.close()


def _number_of(name: str) -> int:
    return int(name.partition(".")[0])


def _frames_of(
    log: LogFile, read: Callable[[int, int], bytes]
) -> Iterator[tuple[int, FrameHeader | None, bytes, str]]:
    """Yield the offset, the header, the bytes and "" for each frame in the file. Stop if the file is removed.

    For a corrupt range, the header is None, the bytes extend to the next valid frame, and the text describes the
    problem.
    """
    offset, end = _HEAD.size, log.torn_at or log.file.size
    while offset < end and not log.released:
        try:
            header = read_header(read(offset, min(HEADER_SIZE, end - offset)))
            frame = read(offset, min(header.size, end - offset))
            check_against(header, frame)
        except (CorruptRecord, UnknownFormat) as error:
            data = read(offset, end - offset)
            if data.startswith(LAYER_MAGIC) and log.name.endswith(_BULK):
                return
            frame = data[: _next_frame(data, 0)]
            yield offset, None, frame, str(error).rpartition(": ")[2]
        else:
            yield offset, header, frame, ""
        offset += len(frame)


def _next_frame(data: bytes, offset: int) -> int:
    """Return the offset of the next valid frame after the corruption at `offset`, or else the end of the data."""
    at = data.find(MAGIC_BYTES, offset + 1)
    while at >= 0:
        try:
            check_frame(data[at : at + read_header(data, at).size])
            return at
        except (CorruptRecord, UnknownFormat):
            at = data.find(MAGIC_BYTES, at + 1)
    return len(data)


def _note(log: LogFile, header: FrameHeader) -> None:
    key = (header.volume, header.group)
    if header.last_lsn > log.last_lsn.get(key, 0):
        log.last_lsn[key] = header.last_lsn
