"""No live block counts as destroyed. tests/crash_points/ checks the layouts of these records with real WAL."""

import math
import struct

import pytest

from db_instance.engines.postgres.files import file_records as wal
from db_instance.engines.postgres.files.wal_records import Block, Record, Reference
from db_instance.engines.postgres.startup.replay_plan import ReplayPlan

_TABLE = (1663, 5, 77)
_PG_DATABASE = Block(1664, 0, 1262, 0, 0)


def _change(number, relation=_TABLE, *, is_read=True):
    return 0x0A00, [Reference(Block(*relation, number, 0), is_read, b"")], b""


def _truncate(size, forks=7):
    return wal.TRUNCATE, [], struct.pack("=5I", size, *_TABLE, forks)


def _delete_row(pointer):
    return wal.DELETE_ROW, [Reference(_PG_DATABASE, True, b"")], struct.pack("=4xH", pointer)


def _mark(limit):
    return (
        wal.OVERWRITE_ROW,
        [Reference(_PG_DATABASE, True, struct.pack("=I76xi", 5, limit))],
        struct.pack("=H", 3),
    )


_DROP = wal.TRANSACTION_ENDS[0], [], struct.pack("=8xI8xI8x4I", 7, 2, 1, *_TABLE)
_DROP_DATABASE = wal.DROP_DATABASE, [], struct.pack("=3I", 5, 1, 1663)
_COPY = wal.COPY_DATABASE, [], struct.pack("=4I", 5, 9000, 5, 1663)


def _destroyed(records, before=math.inf):
    plan = ReplayPlan(before, before)
    for position, each in enumerate(records):
        plan.add(Record(position, *each))
    return [each.number for each in plan.destroyed]


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([_change(1), _change(2, (1663, 6, 77)), _DROP, _change(3)], [1]),
        ([_change(1, is_read=False), _change(1), _DROP], []),
        ([_change(1), _change(2), _truncate(2), _change(3)], [2]),
        ([_change(1), _truncate(0, forks=2)], []),  # only the visibility map
        ([_change(1), _change(2, (9000, 5, 77)), _DROP_DATABASE], [1]),
        ([_change(1), _COPY, _change(2), _DROP, _DROP_DATABASE], []),
        ([_change(1), _change(2, (1663, 6, 77)), _mark(-2), _delete_row(3)], [1]),
        ([_change(1), _mark(-2), _delete_row(4)], []),
        ([_change(1), _mark(-1), _delete_row(3)], []),
    ],
)
def test_only_blocks_that_replay_reads_and_then_destroys_count(records, expected):
    assert _destroyed(records) == expected


@pytest.mark.parametrize("record", [_DROP, _truncate(0), _DROP_DATABASE])
def test_a_block_stays_if_clients_can_read_it_before_the_record(record):
    assert [_destroyed([_change(1), record], before) for before in (1, 2)] == [[], [1]]
