"""The C functions answer as their Python twins do. Their readers may refuse more, but never a message of our writers."""

import random
import struct
import sys

import pytest

from proto.storage_pb2 import AppendReply, AppendRequest
from runtime import log_messages as compiled
from runtime import plain_log_messages as plain
from volume.frame import BODY_BYTES_MAX, FRAME_FORMAT, FrameHeader
from volume.page import checksum

needs_c = pytest.mark.skipif(compiled.read_log is plain.read_log, reason="the C functions are not built")


def _number(dice: random.Random, bits: int = 64) -> int:
    return dice.choice([0, 2**bits - 1, dice.getrandbits(bits), dice.getrandbits(dice.randint(1, bits))])


def _frame(dice: random.Random, size: int, version: int = FRAME_FORMAT) -> bytes:
    """Its checksum is right. Its LSNs may be impossible."""
    lsns = [_number(dice) for _ in range(3)]
    if dice.random() < 0.9:
        lsns.sort()
    fields = _number(dice), _number(dice, 32), _number(dice, 32), _number(dice), *lsns, _number(dice), size
    head, body = struct.pack("<4sHHQIIQQQQQI", b"SXFR", version, 0, *fields), dice.randbytes(size)
    return head + struct.pack("<I", checksum(head + body)) + body


def _damaged(dice: random.Random, message: bytes) -> list[bytes]:
    at, noise = dice.randrange(len(message)), dice.randbytes(dice.randint(1, 2))
    before, after = message[:at], message[at:]
    return [before, after, message + noise, before + noise + after, before + noise + after[len(noise) :]]


@needs_c
@pytest.mark.parametrize("rounds", [1500, pytest.param(50_000, marks=pytest.mark.long)])
def test_twins_agree(rounds: int) -> None:
    dice, taken = random.Random(rounds), 0
    for _ in range(rounds):
        versions = dice.choices([FRAME_FORMAT, 99], [20, 1], k=dice.randint(0, 3))
        log = (
            _number(dice),
            _number(dice),
            _number(dice),
            [_frame(dice, dice.randint(0, 40), v) for v in versions],
        )
        message = plain.encode_log(*log)
        assert compiled.encode_log(*log) == message
        found = compiled.read_log(message)
        assert found == plain.read_log(message)
        taken += found is not None and type(found[0][0][0]) is FrameHeader
        for other in _damaged(dice, message):
            assert compiled.read_log(other) in (None, plain.read_log(other))

        ack = _number(dice, 32), _number(dice)
        message = plain.encode_ack(*ack)
        assert compiled.encode_ack(*ack) == message
        assert compiled.read_ack(message) == plain.read_ack(message) == ack
        for other in _damaged(dice, message):
            assert compiled.read_ack(other) in (None, plain.read_ack(other))
    assert taken > rounds / 5


def _sound_frame(size: int) -> bytes:
    head = struct.pack("<4sHHQIIQQQQQI", b"SXFR", FRAME_FORMAT, 0, 1, 0, 1, 1, 500, 501, 501, 0, size)
    return head + struct.pack("<I", checksum(head + bytes(size))) + bytes(size)


@pytest.mark.parametrize("twin", [plain, compiled])
def test_messages_that_say_more_are_refused(twin) -> None:
    def read(size: int = 1, **more: object) -> object:
        request = AppendRequest(frames=_sound_frame(size), vdl=7, read_floor=5, **more)
        return twin.read_log(request.SerializeToString())

    assert read(BODY_BYTES_MAX)[1:] == (7, 5)
    assert read(BODY_BYTES_MAX + 1) is read(beat=1) is read(membership=[{}]) is None
    for more in ({"beat": 1}, {"lacks_room": True}, {"failed_group": [0]}, {"newer": [{}]}, {"scl": [1, 2]}):
        assert twin.read_ack(AppendReply(**{"group": [0], "scl": [1]} | more).SerializeToString()) is None


@needs_c
def test_wrong_arguments_raise() -> None:
    for function, *arguments in (
        (compiled.read_log, "text"),
        (compiled.read_ack, None),
        (compiled.encode_ack, 2**32, 1),
        (compiled.encode_ack, 0, -1),
        (compiled.encode_log, 1, 1, 1, [b"", 5]),
    ):
        with pytest.raises((TypeError, ValueError, OverflowError)):
            function(*arguments)


@needs_c
def test_no_memory_leaks() -> None:
    frame, before = _sound_frame(10), sys.getallocatedblocks()
    for _ in range(10_000):
        compiled.read_log(compiled.encode_log(1, 1, 999, [frame]))
        compiled.read_log(compiled.encode_log(1, 1, 999, [frame, frame[:-1]]))
        compiled.read_ack(compiled.encode_ack(999, 999))
    assert sys.getallocatedblocks() - before < 5000
