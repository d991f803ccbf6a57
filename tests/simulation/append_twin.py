"""The Python twin of native/storage/append.c: one run of a storage node's fast path, without I/O.

The driver passes the first message to `begin`. After each `begin_sync` it calls `on_synced`, and nothing else before that.
Otherwise it calls `on_readable` while the run `goes_on`, and it may end the run instead.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from runtime.rpc.log_messages import encode_ack
from storage_node.fast_append import Appended, AppendReport, GrantedWriter
from tests.simulation.twin_io import VARINT, Channel, number_of
from volume.errors import VolumeError
from volume.frame import FrameHeader, split_frames

_REQUEST_HEAD: Final = re.compile(rb"(?:\x08%b)?(?:\x10%b)?(?:\x18%b)?(?:\x20%b)?\x2a%b" % (5 * (VARINT,)))
"""An AppendRequest up to its frames: volume, epoch, VDL, read floor, and the size of the frames."""

_RESERVED: Final = slice(6, 8)


class AppendTwin:
    """The state machine of one run of the append fast path."""

    def __init__(
        self,
        writers: Sequence[GrantedWriter],
        channels: Sequence[Channel],
        begin_sync: Callable[[bytes], None],
        room: int,
        frame_bytes_max: int,
        slow_sync_s: float,
    ) -> None:
        """`begin_sync` appends these bytes to the file, and syncs it."""
        self.goes_on = True
        self._writers = writers
        self._channels = channels
        self._begin_sync = begin_sync
        self._room = room
        self._frame_bytes_max = frame_bytes_max
        self._slow_sync_s = slow_sync_s
        self._scls = [dict(writer.scls) for writer in writers]
        self._acknowledged = [dict(writer.scls) for writer in writers]
        self._appended = {
            (index, group): Appended(index, group, [], [], 0, 0, 0)
            for index, scls in enumerate(self._scls)
            for group in scls
        }
        self._unsynced = b""
        self._sync_times: list[float] = []

    def begin(self, message: bytes) -> bool:
        """Start the run. Returns False, without starting, if the first writer's message does not fit the
        grant.
        """
        if not self._accept(0, message):
            return False
        self._sync()
        return True

    def on_readable(self, writers: Iterable[int]) -> None:
        for index in writers:
            self.goes_on &= self._channels[index].receive(partial(self._accept, index))
        if self._unsynced:
            self._sync()

    def on_synced(self, took_s: float) -> None:
        self._sync_times.append(took_s)
        self.goes_on &= took_s < self._slow_sync_s
        self._acknowledge()

    def report(self) -> AppendReport:
        return AppendReport([each for each in self._appended.values() if each.frames], self._sync_times)

    def _sync(self) -> None:
        data, self._unsynced = self._unsynced, b""
        self._begin_sync(data)

    def _acknowledge(self) -> None:
        for channel, scls, told in zip(self._channels, self._scls, self._acknowledged, strict=True):
            if acks := [encode_ack(group, scl) for group, scl in scls.items() if scl != told[group]]:
                told.update(scls)
                self.goes_on &= channel.send(acks)

    def _accept(self, index: int, message: bytes) -> bool:
        """Accept all frames of an AppendRequest, or none."""
        if (head := _REQUEST_HEAD.match(message)) is None:
            return False
        _, _, vdl, read_floor, size = map(number_of, head.groups())
        data = message[head.end() :]
        if not 0 < size == len(data) <= self._room or not (frames := self._ordinary_frames(index, data)):
            return False
        self._room -= size
        self._unsynced += data
        for header, frame in frames:
            self._scls[index][header.group] = header.last_lsn
            before = self._appended[index, header.group]
            before.frames.append(frame)
            before.last_lsns.append(header.last_lsn)
            self._appended[index, header.group] = before._replace(
                records=before.records + header.record_count,
                vdl=max(before.vdl, vdl),
                read_floor=max(before.read_floor, read_floor),
            )
        return True

    def _ordinary_frames(self, index: int, data: bytes) -> list[tuple[FrameHeader, bytes]]:
        """Return the frames, if each is valid and continues the chain of a granted segment."""
        writer, scls = self._writers[index], dict(self._scls[index])
        try:
            frames = split_frames(data)
        except VolumeError:
            return []
        for header, frame in frames:
            expected = writer.volume, writer.epoch, scls.get(header.group)
            if (header.volume, header.epoch, header.prev_lsn) != expected:
                return []
            if len(frame) > self._frame_bytes_max or any(frame[_RESERVED]):
                return []
            scls[header.group] = header.last_lsn
        return frames
