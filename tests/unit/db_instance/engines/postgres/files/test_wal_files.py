"""Finding the end of PostgreSQL's WAL. tests/cluster/test_restore_points.py does it with real WAL."""

import random
import struct

import pytest

from db_instance.engines.postgres.files.wal_files import WalPosition, is_replayed, segments_in
from db_instance.engines.postgres.files.wal_records import (
    BlockReferences,
    RecordFilter,
    RecordReader,
    last_record,
)
from volume.page import checksum

START, PAGE = 1 << 32, 256


def _segment(sizes: list[int], continued: int = 0) -> tuple[bytearray, list[int]]:
    """A segment of eight pages with records of these sizes, and the position of each record."""
    data, positions = bytearray(), [0]

    def append(content: bytes) -> None:
        for byte in content.ljust(-(-len(content) // 8) * 8, b"\0"):
            data.append(byte)
            if len(data) % PAGE == 0:
                data.extend(struct.pack("=8xQ8x", START + len(data)))

    data += struct.pack("=8xQI16xI", START, continued, PAGE)
    append(b"c" * continued)
    for size in sizes:
        header, body = struct.pack("=I4xQ4x", size, positions[-1]), b"r" * (size - 24)
        positions.append(START + len(data))
        append(header + struct.pack("=I", checksum(body + header)) + body)
    return data.ljust(8 * PAGE, b"\0")[: 8 * PAGE], positions[1:]


@pytest.mark.parametrize("continued", [0, 5, 216, 300])
@pytest.mark.parametrize("sizes", [[30], [216, 24], [208, 30], [600, 33, 250]])
def test_the_last_record_is_found_across_pages(sizes, continued) -> None:
    data, positions = _segment(sizes, continued)
    assert last_record(bytes(data), START) == positions[-1]


def test_records_that_recovery_cannot_reach_do_not_count() -> None:
    data, positions = _segment([40, 40, 40, 9000])
    assert last_record(bytes(data), START) == positions[2]
    data[positions[1] - START + 30] ^= 1
    assert last_record(bytes(data), START) == positions[0]
    assert last_record(bytes(data), START + 8 * PAGE) is None  # a recycled segment
    assert last_record(bytes(_segment([], continued=9000)[0]), START) is None
    assert last_record(b"", START) is None


def test_the_scan_for_blocks_survives_any_content() -> None:
    rng = random.Random(1)
    for _ in range(300):
        data, _ = _segment([40, 90, 300, 700, 9000])
        for at in rng.choices(range(40, len(data)), k=600):
            data[at] = (
                rng.choice([0, 1, 0x10, 0x80, rng.randrange(256)]) if data[at] == ord("r") else data[at]
            )
        blocks = BlockReferences(START).scan(bytes(data[: rng.randrange(len(data))]), START)
        assert len(set(blocks)) == len(blocks)


def test_a_filter_ends_the_wal_where_the_plain_reader_does() -> None:
    rng = random.Random(1)
    for _ in range(300):
        data, positions = _segment([rng.randrange(30, 500) for _ in range(12)])
        data[rng.randrange(40, len(data))] ^= 1 << rng.randrange(8)
        readers = RecordReader(positions[0]), RecordReader(positions[0], RecordFilter(()))
        plain, filtered = ([*each.records(bytes(data), START)] for each in readers)
        assert readers[0].position == readers[1].position and not filtered
        assert [each.position for each in plain] == positions[: len(plain)]


def test_a_name_says_where_its_segment_begins() -> None:
    name = "0000000A0000000100000003"
    found = segments_in([name, f"{name}.partial", "00000002.history"], 4 << 20)
    assert found == {WalPosition(10, START + (12 << 20)): name}


@pytest.mark.parametrize(
    ("timeline", "offset", "replayed"),
    [(1, 0xFF, True), (1, 0x100, False), (2, 0x100, False), (3, 0x1FF, True), (9, 0x300, False)],
)
def test_a_record_is_replayed_only_if_the_history_includes_it(timeline, offset, replayed) -> None:
    history = "1\t0/100\tno recovery target specified\n\n3\t0/200\tno recovery target specified"
    assert is_replayed(WalPosition(timeline, offset), WalPosition(9, 0x300), history) == replayed
