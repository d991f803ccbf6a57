"""MySQL's settings, file names and sets of GTIDs."""

import struct
from functools import reduce

import pytest

from cluster.settings.mysql_settings import normal, refused
from db_instance.engines.engine import EngineError
from db_instance.engines.mysql.configuration.settings import ROLLBACK_SEGMENTS, with_defaults
from db_instance.engines.mysql.files.data import last_commit_in
from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.engines.mysql.replication import gtids
from db_instance.files.file_names import Purpose

A, B = "3e11fa47-71ca-11e1-9e33-c80aa9429562", "8a94f357-aab4-11df-86ab-c80aa9429562"


@pytest.mark.parametrize(
    ("setting", "is_refused"),
    [
        ("sync_binlog=0", True),
        ("--Sync-Binlog=0", True),
        ("loose-skip-log-bin=1", True),
        ("skip_grant_tables=1", True),
        ("innodb_flush_method=O_DIRECT_NO_FSYNC", True),
        ("replicate-ignore-db=main", True),
        ("port=1", True),
        ("innodb_flush_method=O_DIRECT", False),
        ("max_connections=10", False),
        ("skip_show_database=ON", False),
    ],
)
def test_settings_that_would_lose_commits_are_refused(setting, is_refused) -> None:
    name, _, value = setting.partition("=")
    assert bool(refused(normal(name), value)) is is_refused


@pytest.mark.parametrize(
    ("path", "purpose"),
    [
        (b"data/#innodb_redo/#ib_redo7", Purpose.LOG),
        (b"data/binlog.000012", Purpose.SECOND_LOG),
        (b"data/binlog.index", Purpose.OTHER),
        (b"data/main/t.ibd", Purpose.TABLE),
        (b"data/mysql.ibd", Purpose.SYSTEM),
        (b"data/undo_001", Purpose.SYSTEM),
        (b"data/more.ibu", Purpose.SYSTEM),
        (b"data/undo_1_trunc.log", Purpose.OTHER),
    ],
)
def test_the_path_determines_the_purpose(path, purpose) -> None:
    assert reduce(FILE_NAMES.purpose, path.split(b"/"), Purpose.OTHER) is purpose


@pytest.mark.parametrize(
    ("some", "others", "is_within"),
    [
        ("", f"{A}:1", True),
        (f"{A}:1", "", False),
        (f"{A}:1-5:7,\n{B}:2", f"{A}:1-9,{B}:1-2", True),
        (f"{A}:1-10", f"{A}:1-9,{B}:1-20", False),
        (f"{A}:1-5", f"{A}:1-2:4-9", False),
        (f"{A}:1:tag:1-2", f"{A}:1-9", False),
    ],
)
def test_one_set_within_another(some, others, is_within) -> None:
    assert gtids.is_within(gtids.text_of(some), gtids.text_of(others)) is is_within


def test_the_last_commit_of_a_binary_log_is_a_whole_one() -> None:
    events = [
        struct.pack("<IBIIIH8x", time_s, kind, 1, 27, 0, 0) for time_s, kind in ((5, 16), (6, 4), (7, 16))
    ]
    log = b"\xfebin" + b"".join(events)
    assert [last_commit_in(each) for each in (log, log[:-1], log[:20], log[:4] + bytes(50))] == [7, 5, 0, 0]


def test_a_position_of_another_engine_is_refused() -> None:
    with pytest.raises(EngineError, match="not a MySQL GTID set"):
        gtids.is_within("1234", f"{A}:1")


@pytest.mark.parametrize(
    ("connections", "segments"), [("10", "4"), ("513", "5"), ("100000", "128"), ("2K", "128")]
)
def test_the_rollback_segments_follow_the_connections(connections, segments) -> None:
    chosen = {"max_connections": connections}
    assert with_defaults(chosen)[ROLLBACK_SEGMENTS] == segments
    assert with_defaults({**chosen, ROLLBACK_SEGMENTS: "7"})[ROLLBACK_SEGMENTS] == "7"
