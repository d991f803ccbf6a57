"""Which part of a file is read ahead."""

import random

from db_instance.mount.read_ahead import AHEAD_BYTES_MAX, PART_BYTES, MissedParts, ReadAhead
from volume.limits import KIB, MIB

FILE = 7
CACHE_BYTES = 64 * MIB


def test_a_file_that_is_read_in_order_misses_only_at_first() -> None:
    """The next data was requested long before. The read-ahead distance grows as a program reads on."""
    ahead, fetched, requests = ReadAhead(CACHE_BYTES), 0, 0
    for offset in range(0, 64 * MIB, 128 * KIB):
        part = ahead.on_read(FILE, offset, 128 * KIB, missed=offset >= fetched)
        if part is not None:
            assert offset == 640 * KIB or part.offset == fetched
            fetched, requests = part.offset + part.size, requests + 1
        if offset >= 640 * KIB:
            assert fetched - offset >= min(AHEAD_BYTES_MAX, max(PART_BYTES, offset)) - PART_BYTES // 2
    assert requests <= 64 + AHEAD_BYTES_MAX // PART_BYTES


def test_the_read_ahead_of_many_scans_fits_into_the_cache() -> None:
    ahead, fetched = ReadAhead(CACHE_BYTES), [0] * 16

    def scan(files: range, begin: int, end: int) -> int:
        """Read these files in turn. Returns how much was read ahead at the end."""
        for offset in range(begin, end, 128 * KIB):
            for file in files:
                part = ahead.on_read(file, offset, 128 * KIB, missed=offset >= fetched[file])
                if part is not None:
                    fetched[file] = part.offset + part.size
        return sum(fetched[file] - end for file in files)

    assert scan(range(16), 0, 32 * MIB) <= CACHE_BYTES // 2
    assert scan(range(1), 32 * MIB, 128 * MIB) >= AHEAD_BYTES_MAX - PART_BYTES // 2, "the others have ended"


def test_random_reads_cause_no_read_ahead() -> None:
    ahead, rng = ReadAhead(CACHE_BYTES), random.Random(1)
    places = rng.sample(range(0, 1 << 40, 4 * MIB), 1000)
    assert not any(ahead.on_read(FILE, place, 8 * KIB, missed=True) for place in places)


def test_cached_data_is_not_read_ahead() -> None:
    ahead = ReadAhead(CACHE_BYTES)
    assert not any(ahead.on_read(FILE, place, 8 * KIB, missed=False) for place in range(0, MIB, 8 * KIB))


def test_a_part_is_read_ahead_however_small_the_cache_is() -> None:
    ahead = ReadAhead(0)
    parts = [ahead.on_read(FILE, place, 8 * KIB, missed=True) for place in range(0, 528 * KIB, 8 * KIB)]
    assert parts[-1] == (528 * KIB, PART_BYTES)


def test_a_short_range_is_not_a_scan() -> None:
    ahead = ReadAhead(CACHE_BYTES)
    assert not any(ahead.on_read(FILE, place, 8 * KIB, missed=True) for place in range(0, 400 * KIB, 8 * KIB))


def test_reads_by_key_in_a_small_table_are_not_a_scan() -> None:
    ahead, rng = ReadAhead(CACHE_BYTES), random.Random(1)
    places = rng.sample(range(0, 100 * MIB, 8 * KIB), 2000)
    assert not any(ahead.on_read(FILE, place, 8 * KIB, missed=True) for place in places)


def test_a_part_is_fetched_at_its_first_miss_once_many_parts_of_its_file_have_missed_twice():
    parts = MissedParts()
    for offset in range(0, 32 * MIB, MIB):
        assert parts.before_read(FILE, offset, 8 * KIB) is None
        assert parts.on_miss(FILE, offset, 8 * KIB) is None
        assert parts.on_miss(FILE, offset + 64 * KIB, 8 * KIB) == (offset, MIB)
    assert parts.before_read(FILE, 50 * MIB + 8 * KIB, 8 * KIB) == (50 * MIB, MIB)
    assert parts.before_read(FILE + 1, 0, 8 * KIB) is None
