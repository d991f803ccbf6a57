"""The append loop on real sockets and files, with sound and damaged input."""

import mmap
import os
import random
import socket
import ssl
import struct
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple

import pytest

from native import core
from runtime.fast_path import Channel, FileEnd
from runtime.rpc.log_compression import compress
from runtime.rpc.log_messages import encode_ack, encode_log
from runtime.tls.directory import new_context
from storage_node.fast_append import SEGMENTS_MAX, WRITERS_MAX, GrantedWriter
from storage_node.native_append import AppendRun
from tests.harness.lent_sockets import (
    EventLoop,
    Link,
    Wire,
    any_number,
    drain,
    leaked_bytes,
    odd_packet,
    packet,
    varint,
)
from tests.harness.tls_sessions import TlsSessions, leave_openssl_error, needs_libssl, with_wrong_tag
from volume.frame import FRAME_FORMAT, split_frames
from volume.page import checksum

run_append = pytest.importorskip("native._core").run_append


class Case(NamedTuple):
    """The inputs of one run."""

    writers: list[GrantedWriter]
    links: list[Link]
    message: bytes
    pieces: list[list[bytes]]
    """By writer: what each read of its socket returns. The longest list is followed by the end of the connection."""
    room: int = 100_000
    frame_bytes_max: int = 1_000
    slow_sync_s: float = 1e9
    file: str = "plain"
    """Or: encrypted, raises, refuses_writes, refuses_syncs."""
    loop_has_work: bool = False


def _frame(body: bytes = b"body", **changes: Any) -> bytes:
    """Its checksum is right, whatever the fields are."""
    usual = {"magic": b"SXFR", "format": FRAME_FORMAT, "reserved": 0, "volume": 1, "group": 0, "records": 1}
    fields = usual | {"epoch": 1, "prev": 0, "first": 1, "last": 1, "vdl": 0, "size": len(body)} | changes
    head = struct.pack("<4sHHQIIQQQQQI", *fields.values())
    return head + struct.pack("<I", checksum(head + body)) + body


def _next_frame(rng: random.Random, writer: GrantedWriter, scls: dict[int, int], fault_rate: float) -> bytes:
    group = rng.choice(list(scls))
    prev = scls[group]
    first = prev + rng.choice([1, 1, 300])
    last = scls[group] = first + rng.choice([0, 0, 5])
    fields = {"volume": writer.volume, "group": group, "epoch": writer.epoch, "records": any_number(rng, 32)}
    fields |= {"prev": prev, "first": first, "last": last, "body": rng.randbytes(rng.randint(1, 130))}
    if rng.random() < fault_rate:
        faults = [{name: fields[name] ^ 1 << rng.choice([0, 40])} for name in ("volume", "epoch", "prev")]
        faults += [{"group": group ^ 1 << 30}, {"first": prev}, {"last": first - 1}, {"size": 2**32 - 1}]
        faults += [{"magic": b"SXFr"}, {"format": FRAME_FORMAT + 1}, {"reserved": 256}, {"body": b""}]
        fields |= rng.choice([*faults, {"body": bytes(928)}, {"body": bytes(929)}])
    return _frame(**fields)


def _next_message(rng: random.Random, next_frame: Callable[[], bytes], fault_rate: float) -> bytes:
    frames = b"".join(next_frame() for _ in range(rng.choice([1, 1, 3])))
    fields = [bytes([key << 3]) + varint(any_number(rng, 64)) for key in range(1, 5) if rng.random() < 0.9]
    fields.append(b"\x2a" + varint(len(frames)) + frames)
    if rng.random() < fault_rate:
        heartbeat, rest = b"\x30\x01", fields[-1]
        faults = [[b"\x18" + varint(5, padding=1), rest], [b"\x18" + varint(2**64), rest], [b"\x2a\x00"], []]
        faults += [[b"\x2a" + varint(len(frames), padding=1) + frames], [*fields, heartbeat], fields[::-1]]
        fields = rng.choice(faults)
    return b"".join(fields)


def _case(seed: int) -> Case:
    rng = random.Random(seed)
    fault_rate = rng.choice([0, 0.02, 0.1])
    writers, pieces, first = [], [], b""
    for index in range(rng.choice([1, 1, 2, 3, WRITERS_MAX if seed % 8 == 0 else 1])):
        groups = [any_number(rng, 32) for _ in range(rng.choice([1, 2, 40]))]
        scls = {group: any_number(rng, 63) for group in list(dict.fromkeys(groups))[:SEGMENTS_MAX]}
        writers.append(GrantedWriter(None, any_number(rng, 64), any_number(rng, 64), list(scls.items())))
        next_frame = partial(_next_frame, rng, writers[-1], scls, fault_rate)
        first = first if index else _next_message(rng, next_frame, fault_rate)
        pieces.append([b""] * rng.randint(0, 4))
        for turn in range(len(pieces[-1])):
            for _ in range(rng.choice([1, 1, 2])):
                message = _next_message(rng, next_frame, fault_rate)
                is_odd = message and rng.random() < 2 * fault_rate
                pieces[-1][turn] += odd_packet(rng, message) if is_odd else packet(message)
    case = Case(writers, [Link.any(rng, fault_rate) for _ in writers], first, pieces)
    limits = [{"room": rng.randint(70, 1500)}, {"slow_sync_s": 0.0}, {"loop_has_work": True}]
    files = [{"file": each} for each in ("raises", "refuses_writes", "refuses_syncs", *["encrypted"] * 4)]
    return case._replace(**rng.choice([*limits, *files, *[{}] * 10]))


def _in_c(case: Case, loop: EventLoop, wires: list[Wire], end: FileEnd) -> Any:
    channels = [wire.channel for wire in wires]
    limits = case.room, case.frame_bytes_max, case.slow_sync_s
    return run_append(AppendRun(case.message, case.writers, channels, end, loop.state, *limits))


def _observe(case: Case) -> dict[str, Any]:
    """Record each call with the file's size at that time."""
    calls, seen = [], {}
    with ExitStack() as stack:
        fd = file = stack.enter_context(open(os.memfd_create("log"), "rb")).fileno()
        if case.file.startswith("refuses"):
            fd = stack.enter_context(open(os.devnull, "wb" if "syncs" in case.file else "rb")).fileno()

        def on_call(writer: int | None, name: str, data: bytes) -> None:
            calls.append((writer, name, data, len(os.pread(file, 1 << 20, 0).rstrip(b"\0"))))

        def encrypt(data: bytes) -> bytes:
            on_call(None, "append", data)
            if case.file == "raises":
                raise LookupError
            return data[::-1]

        wires = [Wire(stack, link, partial(on_call, index)) for index, link in enumerate(case.links)]
        for wire, pieces in zip(wires, case.pieces, strict=True):
            for piece in pieces:
                wire.feed(piece)
        wires[case.pieces.index(max(case.pieces, key=len))].far.shutdown(socket.SHUT_WR)
        loop = EventLoop(stack, wires)
        if case.loop_has_work:
            loop.add_work()
        try:
            end = FileEnd(fd, 16, encrypt if case.file in ("encrypted", "raises") else None)
            if len(case.message) % 2:  # as with direct I/O, but in memory of only one block
                end = end._replace(blocks=mmap.mmap(-1, 4096))
            if (report := _in_c(case, loop, wires, end)) is not None:
                seen = {"appended": report[0], "syncs": len(report[1]), "leftovers": report[2]}
        except (OSError, LookupError, TypeError) as error:
            seen = {"error": (type(error), getattr(error, "errno", None))}
        assert loop.hears_all()
        sockets = {"sent": [wire.sent() for wire in wires], "waiting": [drain(wire.near) for wire in wires]}
        return seen | sockets | {"calls": calls, "file": os.pread(file, 1 << 20, 0).rstrip(b"\0")}


def _check_appended(case: Case, seen: dict[str, Any]) -> None:
    for index, group, frames, last_lsns, *_ in seen.get("appended", ()):
        writer = case.writers[index]
        scl = dict(writer.scls)[group]
        for (head, frame), last_lsn in zip(split_frames(b"".join(frames)), last_lsns, strict=True):
            assert (head.volume, head.group, head.epoch) == (writer.volume, group, writer.epoch)
            assert (head.prev_lsn, head.last_lsn) == (scl, last_lsn) and len(frame) <= case.frame_bytes_max
            assert (frame[::-1] if case.file == "encrypted" else frame).rstrip(b"\0") in seen["file"]
            scl = last_lsn
        assert case.links[index].fault or packet(encode_ack(group, scl)) in b"".join(seen["sent"][index])


@pytest.mark.timeout(600)
@pytest.mark.seeds(1)
def test_only_valid_frames_are_appended_and_acknowledged(seed: int) -> None:
    cases = 800
    met = Counter[str]()
    for number in range(seed * cases, (seed + 1) * cases):
        case = _case(number)
        seen = _observe(case)
        _check_appended(case, seen)
        leftovers = seen.get("leftovers", ())
        met.update(
            refused=not seen.keys() & {"error", "syncs"},
            failed="error" in seen,
            several_syncs=seen.get("syncs", 0) > 2,
            several_writers=len({each[0] for each in seen.get("appended", ())}) > 1,
            unread=any(unread for unread, _ in leftovers),
            unsent=any(unsent for _, unsent in leftovers),
        )
    assert min(met.values()) >= cases // 100, met


def _one_frame(**changes: Any) -> Case:
    return Case(
        [GrantedWriter(None, 1, 1, [(0, 0)])], [Link()], encode_log(1, 1, 0, [_frame()]), [[]], **changes
    )


def test_a_message_of_our_writer_is_appended_and_acknowledged() -> None:
    seen = _observe(_one_frame())
    assert (seen["file"][16:], seen["sent"]) == (_frame(), [[packet(encode_ack(0, 1))]])


@pytest.mark.parametrize("fault", ["damaged", "gap"])
def test_a_run_appends_compressed_log_and_hands_back_what_it_declines(fault: str) -> None:
    prevs = 0, 1, 2 + (fault == "gap")
    frames = [_frame(b"body" * 300, prev=prev, first=prev + 1, last=prev + 1) for prev in prevs]
    first, second, third = (compress(encode_log(1, 1, 0, [frame])) for frame in frames)
    assert len(third) < 200
    third = third[:-1] + bytes([third[-1] ^ (fault == "damaged")])
    case = _one_frame(frame_bytes_max=2000)._replace(message=first, pieces=[[packet(second) + packet(third)]])
    seen = _observe(case)
    assert (seen["file"][16:], seen["leftovers"]) == (b"".join(frames[:2]), [(packet(third), b"")])


@pytest.mark.parametrize("file", ["refuses_writes", "refuses_syncs"])
def test_nothing_is_acknowledged_without_a_sync(file: str) -> None:
    seen = _observe(_one_frame(file=file))
    assert (seen["error"][0], seen["sent"]) == (OSError, [[]])


@pytest.mark.parametrize(("room", "frame_bytes_max", "syncs"), [(76, 76, 1), (75, 76, None), (76, 75, None)])
def test_the_limits_are_exact(room: int, frame_bytes_max: int, syncs: int | None) -> None:
    case = _one_frame(room=room, frame_bytes_max=frame_bytes_max)
    assert _observe(case).get("syncs") == syncs


@pytest.mark.parametrize(("writers", "segments"), [(WRITERS_MAX + 1, 1), (1, SEGMENTS_MAX + 1)])
def test_a_grant_that_is_too_large_is_refused(writers: int, segments: int) -> None:
    writer = GrantedWriter(None, 1, 1, [(group, 0) for group in range(segments)])
    with pytest.raises(ValueError, match="too many"):
        _observe(Case([writer] * writers, [Link()] * writers, b"", [[]] * writers))


def test_no_memory_leaks() -> None:
    assert leaked_bytes(lambda seed: _observe(_case(seed)), range(100)) < 500


@needs_libssl
def test_a_run_accepts_a_split_record_and_closes_the_connection_at_a_damaged_one(tmp_path):
    with ExitStack() as stack:
        sessions, wire = TlsSessions(tmp_path), Wire(stack, Link(), print)
        wire.channel = Channel(wire.near.fileno(), session=sessions.ours.native)
        frames = (_frame(prev=lsn - 1, first=lsn, last=lsn) for lsn in (2, 3))
        second, third = (sessions.from_peer(encode_log(1, 1, 0, [each])) for each in frames)
        for piece in second[:9], second[9:], with_wrong_tag(third):
            wire.feed(piece)
        stack.callback(os.close, log := os.memfd_create("log"))
        leave_openssl_error()
        _in_c(_one_frame(), EventLoop(stack, [wire]), [wire], FileEnd(log, 0))
        assert sessions.to_peer(b"".join(wire.sent())) == [encode_ack(0, 1), encode_ack(0, 2)]
        assert wire.far.recv(1) == b""


@needs_libssl
def test_an_ambiguous_session_is_left_to_python():
    wrap = partial(new_context(None).wrap_bio, ssl.MemoryBIO(), ssl.MemoryBIO())
    assert core.capture_tls_session(lambda: (wrap(), wrap())[0])[1] is None
    assert core.capture_tls_session(object)[1] is None
