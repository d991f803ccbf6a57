"""The translation of Aurora's parameters and formulas to settings of the engine."""

import pytest

from cluster.engine import EngineName
from cluster.settings.aurora_parameters import translate
from cluster.settings.formulas import InstanceSize, size_on_machine
from cluster.settings.parameters import validate_settings
from volume.errors import InvalidRequest
from volume.limits import GIB

POSTGRES, MYSQL = EngineName.POSTGRES, EngineName.MYSQL
SIZE = InstanceSize(16 * GIB, 4)


def _translated(engine, parameters):
    settings, notes = translate(engine, validate_settings(engine, parameters), SIZE)
    return dict(settings), [each.partition(" has no effect: ")[0] for each in notes]


@pytest.mark.parametrize(
    ("engine", "name", "value", "is_reported"),
    [
        (MYSQL, "binlog_format", "row", False),
        (MYSQL, "gtid-mode", "ON", False),
        (MYSQL, "performance_schema", "1", False),
        (MYSQL, "read_only", "{TrueIfReplica}", False),
        (MYSQL, "binlog_format", "MIXED", True),
        (MYSQL, "innodb_flush_log_at_trx_commit", "1", True),
        (MYSQL, "character_set_client", "utf8mb4", True),
        (MYSQL, "aurora_parallel_query", "OFF", True),
        (POSTGRES, "fsync", "1", False),
        (POSTGRES, "logging_collector", "1", True),
        (POSTGRES, "apg_ccm_enabled", "1", True),
        (POSTGRES, "rds.log_retention_period", "1440", True),
    ],
)
def test_a_parameter_is_accepted_and_kept_from_the_engine(engine, name, value, is_reported):
    assert _translated(engine, {name: value}) == ({}, [name] * is_reported)


@pytest.mark.parametrize(
    ("engine", "name", "value"),
    [
        (MYSQL, "binlog_format", "STATEMENT"),
        (MYSQL, "read_only", "1"),
        (MYSQL, "innodb_page_size", "4096"),
        (POSTGRES, "fsync", "0"),
        (POSTGRES, "ssl", "0"),
        (POSTGRES, "work_mem", "{DBInstanceClassMemory/0}"),
        (POSTGRES, "work_mem", "{DBInstanceClassMemory**9}"),
        (POSTGRES, "work_mem", "{AllocatedStorage/2}"),
        (POSTGRES, "work_mem", "open({DBInstanceVCPU})"),
    ],
)
def test_a_value_that_sixfold_cannot_honour_is_refused(engine, name, value):
    with pytest.raises(InvalidRequest):
        validate_settings(engine, {name: value})


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("shared_buffers", "{DBInstanceClassMemory/32768}", "524288"),
        ("shared_buffers", "SUM({DBInstanceClassMemory/12038},-50003)", "1377133"),
        ("max_parallel_workers", "greatest({DBInstanceVCPU/3}, 1)", "1"),
        (
            "max_connections",
            "GREATEST({log(DBInstanceClassMemory/805306368)*45},{log(DBInstanceClassMemory/8187281408)*1000})",
            "1000",
        ),
        ("max_connections", "LEAST({DBInstanceClassMemory/953139200},5000)", "500"),
        ("log_line_prefix", '{"time": "%m"}', '{"time": "%m"}'),
        ("rds.force_ssl", "1", "1"),
    ],
)
def test_a_value_reaches_the_engine(name, value, expected):
    assert _translated(POSTGRES, {name: value}) == ({name: expected}, [])


def test_formulas_share_a_large_machine_and_fit_into_a_small_one():
    assert [size_on_machine(each * GIB, 2).memory_bytes // GIB for each in (1, 4, 64)] == [1, 2, 16]
