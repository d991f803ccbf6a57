"""A compressed message of the log yields exactly its original, or an error."""

import random
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest

from proto.storage_pb2 import AppendRequest
from runtime.rpc.log_compression import compress, expand
from runtime.rpc.log_messages import encode_log
from tests.harness.page_contents import CONTENTS
from volume.errors import InvalidRequest
from volume.limits import KIB, MESSAGE_BYTES_MAX, MIB


def _message(size: int, kind: str = "text") -> bytes:
    return encode_log(1, 1, 0, [CONTENTS[kind](random.Random(size), size)])


def _wrapped(frame: bytes) -> bytes:
    return AppendRequest(compressed=frame).SerializeToString()


@pytest.mark.parametrize("kind", CONTENTS)
def test_a_message_shrinks_unless_it_is_small_or_incompressible_also_in_threads(kind: str) -> None:
    messages = [_message(size, kind) for size in (1, 1000, 2000, 128 * KIB, MIB)] * 3
    with ThreadPoolExecutor(3) as threads:
        for message, sent in zip(messages, threads.map(compress, messages), strict=True):
            assert expand(sent) == message
            stays = len(message) < KIB or kind in ("noise", "encrypted")
            assert sent == message if stays else len(sent) < 0.7 * len(message)


def test_a_damaged_or_truncated_message_is_refused() -> None:
    sound = compress(original := _message(1100))
    frame = AppendRequest.FromString(sound).compressed
    damaged = [sound[:end] for end in range(1, len(sound))]
    damaged += [_wrapped(frame + frame), *(_wrapped(frame[:end]) for end in range(1, len(frame)))]
    for at in range(1, len(sound)):
        damaged += [sound[:at] + bytes([sound[at] ^ 1 << bit]) + sound[at + 1 :] for bit in range(8)]
    refused = 0
    for message in damaged:
        try:
            assert expand(message) == original  # zstd ignores a few bits
        except InvalidRequest:
            refused += 1
    assert refused > 0.99 * len(damaged) and expand(sound) == original


@pytest.mark.parametrize("size", [None, 0, 100, MESSAGE_BYTES_MAX + 1, 2**33, 2**64 - 1])
def test_a_message_that_expands_to_gigabytes_is_refused_without_that_memory(size: int | None) -> None:
    """The format is that of https://www.rfc-editor.org/rfc/rfc8878#section-3.1.1."""
    header = b"\x00\x50" if size is None else b"\xc0\x50" + size.to_bytes(8, "little")
    zeros, last = ((128 * KIB << 3 | 2 | is_last).to_bytes(3, "little") + b"\0" for is_last in (0, 1))
    bomb = _wrapped(b"\x28\xb5\x2f\xfd" + header + zeros * (2**16 - 1) + last)
    tracemalloc.start()
    try:
        with pytest.raises(InvalidRequest):
            expand(bomb)
        assert tracemalloc.get_traced_memory()[1] < MIB
    finally:
        tracemalloc.stop()
