"""A PostgreSQL reader keeps its sessions and a small overlay, however much it replays."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.fast_path import counter
from tests.harness.real_cluster import Cluster
from volume.limits import MIB

_ROWS = 40_000
_SUM = "SELECT count(*), sum(amount) FROM accounts"
_APPEND = "INSERT INTO history SELECT repeat('h', 1500) FROM generate_series(1, 300)"
_STATEMENTS = (
    "CHECKPOINT",
    "VACUUM accounts",
    "TRUNCATE side",
    "INSERT INTO side SELECT g, repeat('s', 500) FROM generate_series(1, 4000) g",
    "DELETE FROM side WHERE id > 1000",
    "VACUUM side",
    "REINDEX TABLE side",
    "DROP TABLE IF EXISTS passing; CREATE TABLE passing AS SELECT g FROM generate_series(1, 20000) g",
    "INSERT INTO unlogged SELECT generate_series(1, 1000)",
)


def _transfer(cluster, stop):
    rng = random.Random(1)
    with cluster.connect() as connection:
        while not stop.is_set():
            rows = rng.sample(range(1, _ROWS + 1), 100)
            connection.execute(
                "UPDATE accounts SET amount = amount + CASE WHEN id = ANY(%s) THEN 1 ELSE -1 END WHERE id = ANY(%s)",
                (rows[:50], rows),
            )
            connection.execute(_APPEND)
            connection.execute(rng.choice(_STATEMENTS) if rng.random() < 0.3 else "SELECT")


def _overlay_bytes(cluster):
    return next(
        int(each["private_bytes"]) for each in cluster.status()["instances"] if each["role"] == "reader"
    )


def _is_small_under_light_load(cluster, writer):
    """The overlay keeps the WAL and the pages of one rebase's duration. Under full load, those may exceed the database."""
    writer.execute(_APPEND)
    return _overlay_bytes(cluster) < writer.execute("SELECT pg_database_size('main')").fetchone()[0]


@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("rebases", "is_encrypted"), [(1, False), pytest.param(3, True, marks=pytest.mark.long)]
)
def test_a_session_on_a_reader_outlives_rebases_under_load(tmp_path, rebases, is_encrypted):
    cluster, stop = Cluster(tmp_path, deadline_s=300), threading.Event()
    key = ["--master-key-file", str(tmp_path / "master.key")] if is_encrypted else []
    with cluster:
        settings = (
            "shared_buffers=2MB",
            "max_standby_streaming_delay=-1",
            "hot_standby_feedback=off",  # so that VACUUM truncates the rows that were just deleted
            "max_wal_size=32MB",
            "min_wal_size=8MB",
        )
        cluster.up(
            "--copies=1", "--readers=1", "--local-cache=4MiB", *(f"--set={each}" for each in settings), *key
        )
        with cluster.instances_of()["db2"]() as session, ThreadPoolExecutor(1) as pool:
            with cluster.connect() as writer:
                writer.execute("CREATE EXTENSION IF NOT EXISTS amcheck")
                writer.execute("CREATE TABLE accounts (id int PRIMARY KEY, amount int, filler text)")
                writer.execute("CREATE TABLE side (id int, filler text); CREATE INDEX ON side (id)")
                writer.execute("CREATE TABLE history (filler text)")
                writer.execute("CREATE UNLOGGED TABLE unlogged (id int)")
                writer.execute(
                    f"INSERT INTO accounts SELECT g, 0, repeat('a', 800) FROM generate_series(1, {_ROWS}) g"
                )
            cluster.until(lambda: session.execute("SELECT to_regclass('unlogged')").fetchone()[0])
            cluster.until(lambda: session.execute(_SUM).fetchone()[0])
            transfers = pool.submit(_transfer, cluster, stop)

            def has_rebased(count):
                assert session.execute(_SUM).fetchone() == (_ROWS, 0)
                return transfers.done() or counter(cluster, "db2", "rebases") >= count

            try:
                cluster.until(lambda: has_rebased(rebases))
            finally:
                stop.set()
            transfers.result()
            with cluster.connect() as writer:
                if rebases > 1:
                    cluster.until(lambda: _is_small_under_light_load(cluster, writer))
                writer.execute("DROP TABLE unlogged")  # a reader cannot compare it
            assert cluster.unequal_readers() == []
            assert session.execute(_SUM).fetchone() == (_ROWS, 0)
            session.execute(
                "SELECT bt_index_check('accounts_pkey', true), bt_index_check('side_id_idx', true)"
            )
            assert session.execute("SELECT * FROM verify_heapam('accounts')").fetchall() == []
            with cluster.connect() as writer:
                writer.execute("UPDATE accounts SET filler = repeat('b', 800)")
                assert cluster.unequal_readers() == []
                before = _overlay_bytes(cluster)
                writer.execute("DROP TABLE accounts; CHECKPOINT")
            cluster.until(lambda: _overlay_bytes(cluster) < before - 16 * MIB)
            session.execute("SELECT 1")
        assert "reader.not_rebased" not in cluster.logs()["db2"]
