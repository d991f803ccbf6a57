"""PostgreSQL's temporary tables are local files (native/preload/temporary_tables.c)."""

import psycopg
import pytest

from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until

_LOCAL_BYTES = "SELECT coalesce(sum(size), 0) FROM pg_ls_tmpdir()"
_FILL = (
    "SET temp_buffers = '800kB'; CREATE TEMPORARY TABLE t (id int PRIMARY KEY, body text);"
    " INSERT INTO t SELECT g, repeat('x', 200) FROM generate_series(1, 20000) g"
)


def _value(session, query):
    return session.execute(query).fetchone()[0]


def test_a_temporary_table_is_local_through_each_way_to_change_its_files(reused: Cluster) -> None:
    with reused.connect() as session:
        session.execute(_FILL)
        for change, rows in (
            ("DELETE FROM t WHERE id > 15000", 15000),
            ("VACUUM t", 15000),
            ("BEGIN; TRUNCATE t; ROLLBACK", 15000),
            ("VACUUM FULL t", 15000),
            ("REINDEX TABLE t", 15000),
            ("TRUNCATE t; INSERT INTO t VALUES (1, 'x')", 1),
        ):
            session.execute(change)
            assert session.execute("SELECT count(*), max(id) FROM t").fetchone() == (rows, rows), change
            size = _value(session, "SELECT pg_total_relation_size('t')")
            assert size == _value(session, _LOCAL_BYTES) > 200 * rows, change
        on_volume = "SELECT count(*) FROM pg_database, pg_ls_dir('base/' || oid) f WHERE f LIKE 't%'"
        assert _value(session, on_volume) == 0
    with reused.connect() as other:
        wait_until(lambda: _value(other, _LOCAL_BYTES) == 0)


def test_a_crash_leaves_no_file_of_a_temporary_table(reused: Cluster) -> None:
    with reused.connect() as session:
        session.execute(_FILL)
        with pytest.raises(psycopg.OperationalError):
            session.execute(
                f"COPY (SELECT) TO PROGRAM 'kill -9 {_value(session, 'SELECT pg_backend_pid()')}'"
            )
    reused.until(reused.answers)
    with reused.connect() as session:
        assert _value(session, _LOCAL_BYTES) == 0
        session.execute(_FILL)
        assert _value(session, "SELECT count(*) FROM t") == 20000
