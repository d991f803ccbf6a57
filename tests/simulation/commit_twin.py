"""The Python twin of native/instance/commit.c: one run of the writer's fast path, without I/O.

While the run `goes_on`, the driver calls `on_request` with FUSE requests, and `on_readable` when one of the `watched` nodes
has sent something. It ends the run at `deadline_s`, and may end it earlier.
"""

import re
import struct
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from itertools import groupby
from typing import Final

from db_instance.files.pages import PAGE
from db_instance.mount import protocol
from db_instance.mount.protocol import HEADER_BYTES, Operation
from db_instance.volume_io.fast_commit import CommitGrant, Window, WindowReport
from runtime.clock import Clock
from runtime.rpc.log_messages import encode_log
from tests.simulation.twin_io import VARINT, Channel, number_of
from volume.frame import encode_frame
from volume.page import ZERO_PAGE, checksum
from volume.redo_record import COMMIT_STAMP, FLAG_CPL, FLAG_WHOLE_PAGE, RedoRecord, encode_record
from volume_client.writing.fast_log import Chain, ChainReport, LogReport

_ACKNOWLEDGEMENT: Final = re.compile(rb"\x0a([\x01-\x0a])%b\x12([\x01-\x0a])%b" % (VARINT, VARINT))
"""An AppendReply with one group and one SCL, each after its size."""

_CONFIRMATION: Final = re.compile(rb"\x28%b" % VARINT)

_WHOLE_ONE_IN: Final = 256
_INODE_SIZE_AT: Final = 56
_ATTRIBUTES_SIZE_AT: Final = 24
_DATA_AT: Final = HEADER_BYTES + protocol.READ.size
_FSYNC_FLAGS_AT: Final = HEADER_BYTES + 8
_LAST_LITERALS: Final = 5
_LAST_MATCH_START: Final = PAGE - 16


class Outcome(IntEnum):
    """The result of one request on the fast path."""

    REFUSED = 0
    DONE = 1
    DONE_AND_STOP = 2


def fuse_request(operation: int, unique: int, ino: int, body: bytes = b"") -> bytes:
    """Encode a request as the kernel sends it."""
    return struct.pack("<IIQQ16x", HEADER_BYTES + len(body), operation, unique, ino) + body


def _length(length: int) -> bytes:
    """Encode the part of an lz4 length that does not fit its four bits."""
    return b"" if length < 15 else b"\xff" * ((length - 15) // 255) + bytes([(length - 15) % 255])


def _sequence(literals: bytes, distance: int = 0, match: int = 0) -> bytes:
    more = match - 4 if match else 0
    head = bytes([min(len(literals), 15) << 4 | min(more, 15)]) + _length(len(literals)) + literals
    return head + distance.to_bytes(2, "little") + _length(more) if match else head


def _pack_change(before: bytes | None, after: bytes) -> tuple[bytes, bool]:
    """Encode a change as an lz4 block: an unchanged start, new bytes, and an end that is unchanged or zeros.

    The parts are whole 8-byte words. Also returns whether the block is independent of `before`.
    """
    start, same_from, zeros_from = 0, PAGE, -(-len(after.rstrip(b"\0")) // 8) * 8
    if before is not None and zeros_from:
        bits = int.from_bytes(before, "little") ^ int.from_bytes(after, "little")
        same_until = ((bits & -bits).bit_length() - 1) // 64 * 8 if bits else PAGE
        start = min(same_until, zeros_from, _LAST_MATCH_START)
        same_from = max(start, -(-bits.bit_length() // 64) * 8)
    copies_end = same_from < zeros_from
    until = same_from if copies_end else zeros_from + 1
    packed = _sequence(b"", PAGE, start) if start else b""
    if until > _LAST_MATCH_START:
        return packed + _sequence(after[start:]), not start
    packed += _sequence(after[start:until], PAGE if copies_end else 1, PAGE - _LAST_LITERALS - until)
    return packed + _sequence(after[-_LAST_LITERALS:]), not start and not copies_end


def _with_number(data: bytes, at: int, number: int) -> bytes:
    return data[:at] + protocol.NUMBER.pack(number) + data[at + protocol.NUMBER.size :]


@dataclass(slots=True)
class _Page:
    """One page of a window, in its committed and its written state."""

    number: int
    lsn: int = 0
    committed: bytes | None = None
    written: bytes | None = None
    has_changed: bool = False
    """Whether a commit of this run has changed it."""


class _Window:
    """The part of a log file that the run may change. Offsets are those of the file."""

    def __init__(self, granted: Window, attributes: bytes | None) -> None:
        known = {each.page: each for each in granted.known}
        self.inode, *self.pages = (_Page(*known.get(page, (page,))) for page in (granted.ino, *granted.pages))
        self.attributes = attributes
        self.size = granted.size
        self._granted = granted
        self._committed_size = granted.committed_size
        self._write_end = 0

    def write(self, offset: int, data: bytes) -> bool:
        end = offset + len(data)
        if not self._covers(offset, end) or offset > self.size:
            return False
        if end > self.size and self._granted.inode is None:
            return False
        head = self._content(offset) if offset % PAGE else b""
        tail = self._content(end) if end % PAGE else b""
        if head is None or tail is None:
            return False
        data = head[: offset % PAGE] + data + tail[end % PAGE :]
        for at in range(0, len(data), PAGE):
            self._page(offset + at).written = data[at : at + PAGE]
        self.size, self._write_end = max(self.size, end), end
        return True

    def read(self, offset: int, size: int) -> bytes | None:
        end = min(offset + size, self.size)
        if offset % PAGE or not self._covers(offset, end):
            return None
        contents = [self._content(at) for at in range(offset, end, PAGE)]
        return None if None in contents else b"".join(contents)[: end - offset]

    def pages_to_commit(self) -> list[_Page]:
        for page in self.pages:
            if page.written == page.committed:
                page.written = None
        pages = [page for page in self.pages if page.written is not None]
        return pages if self.size == self._committed_size else [*pages, self.inode]

    def write_new_size(self) -> None:
        if self.size != self._committed_size:
            self._committed_size = self.size
            self.inode.written = _with_number(self._granted.inode, _INODE_SIZE_AT, self.size)

    def report(self) -> WindowReport:
        written = [(page.number, page.written) for page in self.pages if page.written is not None]
        return WindowReport(written, self.size, self._committed_size, self._write_end)

    def _covers(self, offset: int, end: int) -> bool:
        return self._granted.offset <= offset < end <= self._granted.offset + len(self.pages) * PAGE

    def _page(self, offset: int) -> _Page:
        return self.pages[(offset - self._granted.offset) // PAGE]

    def _content(self, offset: int) -> bytes | None:
        """Return the page that contains this byte, as programs see it, or None if it is unknown."""
        page = self._page(offset)
        return page.written or page.committed or (ZERO_PAGE if offset // PAGE * PAGE >= self.size else None)


class _Chain:
    """One group's log, with the frames that the run has added."""

    def __init__(self, granted: Chain, nodes: int) -> None:
        self.granted = granted
        self.last_lsn = granted.last_lsn
        self.in_flight = b""
        self.scls = [0] * nodes
        self._durable = (0, b"")

    def frame_for(self, node: int) -> bytes:
        return self.in_flight if self.granted.nodes >> node & 1 else b""

    def awaits(self, node: int) -> bool:
        return bool(self.in_flight and self.granted.quorum >> node & 1) and self.scls[node] < self.last_lsn

    def on_durable(self) -> None:
        self._durable, self.in_flight = (self.last_lsn, self._durable[1] + self.in_flight), b""

    def report(self) -> ChainReport:
        return ChainReport(self._durable, (self.last_lsn, self.in_flight), self.scls)


class CommitTwin:
    """The state machine of one run of the commit fast path."""

    def __init__(
        self,
        grant: CommitGrant,
        attributes: Sequence[bytes | None],
        nodes: Sequence[Channel],
        answer: Callable[[bytes], None],
        serve_other: Callable[[], Outcome],
        clock: Clock,
    ) -> None:
        """`attributes` has each window's reply to GETATTR. `serve_other` serves a request whose file has no
        window.
        """
        self.goes_on = True
        self.waiting_sync = 0
        """The `unique` of an FSYNC that waits for `last_lsn`; else 0."""
        self._grant = grant
        self._end = end = grant.log.end
        self._windows = {
            window.ino: _Window(window, each) for window, each in zip(grant.windows, attributes, strict=True)
        }
        self._nodes = nodes
        self._send_answer = answer
        self._serve_other = serve_other
        self._clock = clock
        self.chains = [_Chain(each, len(nodes)) for each in end.chains]
        self.last_lsn = max(each.last_lsn for each in end.chains)
        self._next_lsn, self._vdl, self._stamp = end.next_lsn, end.vdl, end.stamp
        self._follows_others = end.follows_other_groups or end.vdl < self.last_lsn
        self._beats = [0] * len(nodes)
        self._commit_sizes: list[int] = []
        self._commit_times: list[float] = []
        self._sent_s = 0.0

    @property
    def watched(self) -> Sequence[int]:
        awaited = self._awaited()
        return range(len(self._nodes)) if awaited is None else [awaited]

    @property
    def deadline_s(self) -> float | None:
        return None if self._awaited() is None else self._sent_s + self._grant.log.hedge_s

    def on_request(self, request: bytes) -> bool:
        """Serve a request. Returns False if the general path must serve it."""
        outcome = self._serve(request)
        self.goes_on = outcome == Outcome.DONE
        if self.goes_on and self._awaited() is None:
            self._on_durable()
        return outcome != Outcome.REFUSED

    def on_readable(self, nodes: Collection[int]) -> None:
        if self._awaited() is None and not self._follows_others:
            self.goes_on = all(self._nodes[index].receive(partial(self._accept, index)) for index in nodes)
            return
        self.goes_on = set(nodes) == {self._awaited()}
        before = None
        while self.goes_on and (index := self._awaited()) not in (None, before):
            self.goes_on, before = self._nodes[index].receive(partial(self._accept, index)), index
        if self.goes_on and self._awaited() is None:
            self._on_durable()

    def report(self) -> tuple[LogReport, list[WindowReport]]:
        pages = [
            (page.number, page.lsn, page.committed)
            for window in self._windows.values()
            for page in (window.inode, *window.pages)
            if page.has_changed
        ]
        log = LogReport(
            [chain.report() for chain in self.chains],
            self._commit_sizes,
            self._commit_times,
            self._next_lsn - 1,
            self._stamp,
            pages,
            self._clock.monotonic() - self._sent_s if self._is_waiting() else 0.0,
            self._beats,
        )
        return log, [window.report() for window in self._windows.values()]

    # Requests

    def _serve(self, request: bytes) -> Outcome:
        if len(request) < HEADER_BYTES:
            return Outcome.REFUSED
        header = protocol.decode_header(request)
        if (window := self._windows.get(header.node)) is None:
            return self._serve_other()
        if header.operation == Operation.FSYNC:
            return self._sync(window, header.unique, request[_FSYNC_FLAGS_AT:])
        payload = None
        if header.operation == Operation.GETATTR and window.attributes is not None:
            payload = _with_number(window.attributes, _ATTRIBUTES_SIZE_AT, window.size)
        elif len(request) >= _DATA_AT:
            _, offset, size = protocol.READ.unpack_from(request, HEADER_BYTES)
            if header.operation == Operation.WRITE and size == len(request) - _DATA_AT:
                return self._write(window, header.unique, offset, request[_DATA_AT:])
            if header.operation == Operation.READ:
                payload = window.read(offset, size)
        if payload is None:
            return Outcome.REFUSED
        self._answer(header.unique, payload)
        return Outcome.DONE

    def _write(self, window: _Window, unique: int, offset: int, data: bytes) -> Outcome:
        if not window.write(offset, data):
            return Outcome.REFUSED
        alignment = self._grant.commit_alignment
        outcome = (
            self._commit(window) if alignment and (offset + len(data)) % alignment == 0 else Outcome.DONE
        )
        self._answer(unique, protocol.WRITTEN.pack(len(data)))
        return Outcome.DONE if outcome == Outcome.REFUSED else outcome

    def _sync(self, window: _Window, unique: int, flags: bytes) -> Outcome:
        if self.waiting_sync or len(flags) < 4 or not flags[0] & 1:
            return Outcome.REFUSED
        if (outcome := self._commit(window)) != Outcome.REFUSED:
            self.waiting_sync = unique
        return outcome

    def _answer(self, unique: int, payload: bytes) -> None:
        self._send_answer(protocol.answer_header(unique, len(payload)) + payload)

    # Commits

    def _commit(self, last: _Window) -> Outcome:
        """Send what was written to this window and those before it."""
        windows = list(self._windows.values())
        windows = windows[: windows.index(last) + 1]
        if not (pages := [page for window in windows for page in window.pages_to_commit()]):
            return Outcome.REFUSED if self._follows_others and not self._is_waiting() else Outcome.DONE
        is_full = sum(self._commit_sizes) >= self._grant.log_bytes_max
        if self._is_waiting() or len(pages) > self._grant.commit_pages_max or is_full:
            return Outcome.REFUSED
        for window in windows:
            window.write_new_size()
        self._put_commit(pages)
        self._sent_s = self._clock.monotonic()
        taken = [self._send(node) for node in range(len(self._nodes))]
        return Outcome.DONE if all(taken) and not self._end.follows_other_groups else Outcome.DONE_AND_STOP

    def _put_commit(self, pages: list[_Page]) -> None:
        end, pages = self._end, sorted(pages, key=self._chain_of)
        self._stamp = max(self._stamp, int(1e6 * self._clock.now()) + end.stamp_offset_us)
        for at, own in groupby(pages, self._chain_of):
            chain = self.chains[at]
            records = [self._record(chain, page, is_last=page is pages[-1]) for page in own]
            chain.in_flight = encode_frame(end.volume, chain.granted.group, end.epoch, records, self._vdl)
        self._commit_sizes.append(sum(len(chain.in_flight) for chain in self.chains))

    def _chain_of(self, page: _Page) -> int:
        return sum(chain.first_page <= page.number for chain in self._end.chains[1:])

    def _send(self, node: int) -> bool:
        end, frames = self._end, [frame for chain in self.chains if (frame := chain.frame_for(node))]
        return not frames or self._nodes[node].send([encode_log(end.volume, end.epoch, self._vdl, frames)])

    def _record(self, chain: _Chain, page: _Page, *, is_last: bool) -> bytes:
        crc = checksum(page.written)
        packed, is_whole = _pack_change(
            page.committed if page.lsn and crc % _WHOLE_ONE_IN else None, page.written
        )
        flags = is_last * FLAG_CPL | is_whole * FLAG_WHOLE_PAGE
        stamp = COMMIT_STAMP.pack(self._stamp, self._end.size_pages) if is_last else b""
        number = page.number - chain.granted.page_base
        record = RedoRecord(self._next_lsn, chain.last_lsn, page.lsn, number, crc, flags, stamp + packed)
        page.lsn = chain.last_lsn = self.last_lsn = self._next_lsn
        self._next_lsn += 1
        page.committed, page.written, page.has_changed = page.written, None, True
        return encode_record(record)

    def _accept(self, index: int, message: bytes) -> bool:
        if (found := _CONFIRMATION.fullmatch(message)) and (beat := number_of(found[1])):
            self._beats[index] = beat
            return True
        if (found := _ACKNOWLEDGEMENT.fullmatch(message)) is None:
            return False
        group_size, group, scl_size, scl = found.groups()
        if (group_size[0], scl_size[0]) != (len(group), len(scl)):
            return False
        for chain in self.chains:
            if number_of(group) == chain.granted.group and number_of(scl) <= chain.last_lsn:
                chain.scls[index] = max(chain.scls[index], number_of(scl))
                return True
        return False

    def _is_waiting(self) -> bool:
        return len(self._commit_times) < len(self._commit_sizes)

    def _awaited(self) -> int | None:
        """Return the last node that has not acknowledged the pending commit."""
        nodes = range(len(self._nodes))
        return max((node for node in nodes for chain in self.chains if chain.awaits(node)), default=None)

    def _on_durable(self) -> None:
        if self.waiting_sync:
            self._answer(self.waiting_sync, b"")
            self.waiting_sync = 0
        if self._is_waiting():
            self._vdl, self.goes_on = self.last_lsn, not self._follows_others
            self._commit_times.append(self._clock.monotonic() - self._sent_s)
            for chain in self.chains:
                chain.on_durable()
