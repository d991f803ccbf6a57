"""A compressed log stream yields exactly the messages that were sent, or an error."""

import random
import tracemalloc

import pytest
import zstandard

from proto.storage_pb2 import AppendRequest
from runtime.rpc.log_compression import LogCompressor, LogExpander, compress_alone
from runtime.rpc.log_messages import encode_log
from tests.harness.page_contents import CONTENTS
from volume.errors import InvalidRequest
from volume.limits import KIB, MESSAGE_BYTES_MAX, MIB
from volume.page import checksum


def _message(seed: int, size: int = 600, kind: str = "text") -> bytes:
    return encode_log(1, 1, seed, [CONTENTS[kind](random.Random(seed), size)])


def _changed(message: bytes, **fields: object) -> bytes:
    request = AppendRequest.FromString(message)
    for name, value in fields.items():
        setattr(request, name, value)
    return request.SerializeToString()


@pytest.mark.parametrize("kind", CONTENTS)
def test_parts_whole_frames_and_plain_messages_alternate_far_beyond_the_window(kind: str) -> None:
    rng, compressor, expander = random.Random(1), LogCompressor(), LogExpander()
    content = CONTENTS[kind](rng, 300 * KIB)
    for lsn in range(400):
        size = rng.choice([1, 100, 100, 5000, rng.randrange(128 * KIB - 20, 128 * KIB), len(content)])
        message = encode_log(1, 1, lsn, [content[rng.randint(0, len(content) - size) :][:size]])
        sent = rng.choice([*[compressor.compress] * 4, compress_alone, bytes])(message)
        assert len(sent) < len(message) + 48
        for _ in range(rng.randint(1, 3)):  # as after a handler has declined it
            assert expander.expand(sent) == message


def test_a_part_refers_to_the_log_before_it() -> None:
    compressor, message = LogCompressor(), _message(1, kind="noise")
    assert len(compressor.compress(message)) > len(message) > 10 * len(compressor.compress(message))


@pytest.mark.parametrize("is_alone", [False, True])
def test_a_damaged_or_truncated_message_is_refused(is_alone: bool) -> None:
    compressor, original = LogCompressor(), _message(2, 200)
    first = compressor.compress(_message(1))
    sound = compress_alone(original) if is_alone else compressor.compress(original)
    frame = AppendRequest.FromString(sound).compressed
    damaged = [sound[:end] for end in range(1, len(sound))]
    damaged += [_changed(sound, compressed=frame[:end]) for end in range(1, len(frame))]
    for at in range(1, len(sound)):
        damaged += [sound[:at] + bytes([sound[at] ^ bit]) + sound[at + 1 :] for bit in (1, 16, 128)]
    refused = 0
    for message in damaged:
        (expander := LogExpander()).expand(first)
        try:
            assert expander.expand(message) == original  # zstd ignores a few bits
        except InvalidRequest:
            refused += 1
    assert refused > 0.95 * len(damaged)


@pytest.mark.parametrize("order", [[1], [0, 2], [0, 1, 0]])
def test_a_part_out_of_order_fails_the_stream_for_good(order: list[int]) -> None:
    compressor, expander = LogCompressor(), LogExpander()
    parts = [compressor.compress(_message(seed)) for seed in range(3)]
    for index in order[:-1]:
        expander.expand(parts[index])
    for message in parts[order[-1]], *parts, _message(1):
        with pytest.raises(InvalidRequest, match="follows part"):
            expander.expand(message)


@pytest.mark.parametrize("part", [0, 1])
@pytest.mark.parametrize("size", [0, 100, MESSAGE_BYTES_MAX + 1, 2**32 - 1])
def test_a_message_that_expands_to_gigabytes_is_refused_without_that_memory(part: int, size: int) -> None:
    start = AppendRequest.FromString(LogCompressor().compress(b"x")).compressed
    run_of_zeros = (128 * KIB << 3 | 1 << 1).to_bytes(3, "little") + b"\0"
    bomb = AppendRequest(compressed=start + run_of_zeros * 2**16, part=part, size=size).SerializeToString()
    tracemalloc.start()
    try:
        with pytest.raises(InvalidRequest):
            LogExpander().expand(bomb)
        assert tracemalloc.get_traced_memory()[1] < MIB
    finally:
        tracemalloc.stop()


def test_a_larger_window_than_ours_is_refused() -> None:
    parameters = zstandard.ZstdCompressionParameters.from_level(1, window_log=27)
    frame, message = zstandard.ZstdCompressor(compression_params=parameters).compressobj(), _message(1)
    compressed = frame.compress(message) + frame.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)
    request = AppendRequest(compressed=compressed, part=1, size=len(message), crc=checksum(message))
    with pytest.raises(InvalidRequest, match="too much memory"):
        LogExpander().expand(request.SerializeToString())


def test_an_expander_releases_its_decompressors() -> None:
    messages = compress_alone(_message(1)), LogCompressor().compress(_message(1))
    tracemalloc.start()
    try:
        for message in messages * 200:
            LogExpander().expand(message)
        assert tracemalloc.get_traced_memory()[0] < 10 * KIB
    finally:
        tracemalloc.stop()
