"""A compressed file reads as its original, and every flipped bit in it is detected."""

import base64
import random
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from storage_node.layers import compressed_file
from storage_node.layers.compressed_file import CompressedFile, CompressedWriter, chunks_of, read_chunks
from storage_node.layers.layer_file import KIND_IMAGE, LayerReader, LayerWriter
from tests.simulation.sim_disk import SimDisk
from volume.errors import CorruptPage, UnknownFormat
from volume.ids import Lsn
from volume.page import checksum

_CHUNK = 256


def _file(content: bytes):
    file = SimDisk(random.Random(1)).open("layer", create=True)
    file.append(content)
    return file


def _compressed(original: bytes, cold: set[int]) -> bytes:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(compressed_file, "_CHUNK_BYTES", _CHUNK)
        writer = CompressedWriter(file := _file(b""))
        for number, chunk in read_chunks(_file(original), chunks_of(0, len(original))).items():
            writer.add(chunk, is_cold=number in cold)
        writer.finish()
    stored = file.read(0, file.size)
    assert (writer.crc, writer.original_crc) == (checksum(stored), checksum(original))
    return stored


@settings(max_examples=60, deadline=None)
@given(st.integers(1, 1500), st.sets(st.integers(0, 5)), st.integers(0, 1600), st.integers(0, 900))
def test_every_range_reads_as_in_the_original(length: int, cold: set[int], offset: int, size: int) -> None:
    rng = random.Random(length)
    original = (base64.b16encode(rng.randbytes(300)) + rng.randbytes(600) + bytes(300))[:length]
    file = CompressedFile(_file(_compressed(original, cold)), "layer")
    assert (file.size, file.read(offset, size)) == (length, original[offset : offset + size])
    assert (
        cold.intersection(range(offset // _CHUNK, (offset + size) // _CHUNK + 1)) or not file.expanded_bytes
    )


def test_a_flipped_bit_is_reported_or_changes_no_blob() -> None:
    blobs = [base64.b16encode(random.Random(page).randbytes(100)) for page in range(4)]
    writer = LayerWriter(_file(b""), "layer", KIND_IMAGE, Lsn(0), Lsn(9))
    for page, blob in enumerate(blobs, 1):
        writer.add(page, Lsn(page), blob)
    writer.finish()
    stored = _compressed(writer.file.read(0, writer.file.size), set(range(1, 99)))
    assert len(stored) < writer.file.size / 3

    def blobs_in(content: bytes) -> list[bytes]:
        reader = LayerReader(_file(content), "layer")
        return [reader.blob(entry) for entry in reader.entries()]

    assert blobs_in(stored) == blobs
    for at in range(len(stored)):
        with suppress(CorruptPage, UnknownFormat):
            assert blobs_in(stored[:at] + bytes([stored[at] ^ 1 << at % 8]) + stored[at + 1 :]) == blobs
    for size in range(0, len(stored), 7):
        with pytest.raises(CorruptPage):
            blobs_in(stored[:size])
