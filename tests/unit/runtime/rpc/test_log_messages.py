"""The messages of a commit round-trip unchanged.

A message that has extra fields or is corrupt is rejected.
"""

import struct

import pytest

from proto.storage_pb2 import AppendReply, AppendRequest
from runtime.rpc.log_messages import (
    encode_ack,
    encode_log,
    read_ack,
    read_confirmation,
    read_heartbeat,
    read_log,
)
from volume.frame import BODY_BYTES_MAX, FRAME_FORMAT, read_header
from volume.page import checksum


def _frame(size: int) -> bytes:
    head = struct.pack("<4sHHQIIQQQQQI", b"SXFR", FRAME_FORMAT, 0, 1, 0, 1, 1, 500, 501, 501, 0, size)
    return head + struct.pack("<I", checksum(head + bytes(size))) + bytes(size)


@pytest.mark.parametrize("number", [0, 127, 128, 2**64 - 1])
@pytest.mark.parametrize("sizes", [[55], [56], [1, 20_000]])
def test_messages_are_read_back(number: int, sizes: list[int]) -> None:
    frames = [_frame(size) for size in sizes]
    message = encode_log(number, number, number, frames)
    numbers = dict.fromkeys(("volume", "epoch", "vdl", "read_floor"), number)
    assert message == AppendRequest(**numbers, frames=b"".join(frames)).SerializeToString()
    assert read_log(message) == ([(read_header(frame), frame) for frame in frames], number, number)
    assert read_ack(encode_ack(number % 2**32, number)) == (number % 2**32, number)


def test_corrupt_messages_are_refused() -> None:
    message = encode_log(1, 1, 7, [_frame(10)])
    assert read_log(message[:-1]) is read_log(message[:-1] + b"\1") is read_log(b"") is None
    assert read_ack(encode_ack(1, 300)[:-1]) is read_ack(b"") is None


def test_messages_with_extra_fields_are_refused() -> None:
    def read(size: int = 1, **more: object) -> object:
        return read_log(AppendRequest(frames=_frame(size), vdl=7, read_floor=5, **more).SerializeToString())

    assert read(BODY_BYTES_MAX)[1:] == (7, 5)
    assert read(BODY_BYTES_MAX + 1) is read(beat=1) is read(membership=[{}]) is None
    for more in ({"beat": 1}, {"lacks_room": True}, {"failed_group": [0]}, {"newer": [{}]}, {"scl": [1, 2]}):
        assert read_ack(AppendReply(**{"group": [0], "scl": [1]} | more).SerializeToString()) is None


@pytest.mark.parametrize("beat", [1, 127, 128, 2**64 - 1])
def test_only_a_plain_heartbeat_and_its_plain_reply_are_read_as_such(beat: int) -> None:
    numbers = dict.fromkeys(("volume", "epoch", "vdl", "read_floor", "beat"), beat)
    request, reply = AppendRequest(**numbers, lease_ms=5500), AppendReply(beat=beat).SerializeToString()
    assert read_heartbeat(request.SerializeToString()) == request
    assert read_confirmation(reply) == beat
    assert read_heartbeat(request.SerializeToString()[:-1]) is None
    assert read_confirmation(reply[:-1]) == read_confirmation(b"") == 0
    for more in ({"beat": 0}, {"frames": b"x"}, {"membership": [{}]}):
        assert read_heartbeat(AppendRequest(**{"beat": beat} | more).SerializeToString()) is None
    for more in ({"lacks_room": True}, {"failed_group": [0]}, {"newer": [{}]}, {"group": [0], "scl": [1]}):
        assert read_confirmation(AppendReply(beat=beat, **more).SerializeToString()) == 0
