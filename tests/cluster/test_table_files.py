"""PostgreSQL's schema changes survive kills and clones, and its scratch files stay off the volume."""

import random
from datetime import UTC, datetime

import psycopg
import pytest

from cluster.engine import EngineName
from tests.harness.plain_servers import plain_server
from tests.harness.real_cluster import Cluster

pytestmark = pytest.mark.long

_FILL = "INSERT INTO {t} SELECT g, md5(g::text) FROM generate_series({n}00, {n}99) g"
_CREATE = "CREATE TABLE IF NOT EXISTS {t} (id int PRIMARY KEY, note text)"
_CHANGES = (
    _FILL,
    _FILL,
    "SELECT",
    "TRUNCATE {t}",
    f"TRUNCATE {{t}}; {_FILL}; TRUNCATE {{t}}; {_FILL}",
    f"BEGIN; TRUNCATE {{t}}; {_FILL}; ROLLBACK",
    "DROP TABLE {t}",
    "CREATE INDEX IF NOT EXISTS {t}_ranges ON {t} USING brin (id)",
    "REINDEX TABLE {t}",
    "VACUUM FULL {t}",
    "ALTER TABLE {t} SET UNLOGGED; ALTER TABLE {t} SET LOGGED",
)


def _statements(seed):
    rng = random.Random(seed)
    for step in range(30):
        names = {"t": f"t{rng.randrange(6)}", "n": 100 * seed + step}
        yield _CREATE.format(**names)
        yield "CHECKPOINT" if step == 10 else rng.choice(_CHANGES).format(**names)


def _tables(session):
    names = session.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall()
    return {name: sorted(session.execute(f"TABLE {name}")) for (name,) in names}


@pytest.fixture
def deployment(tmp_path):
    with Cluster(tmp_path) as made:
        yield made


def test_schema_changes_survive_kills_as_on_an_ordinary_server(deployment):
    deployment.up("--copies=1", "--readers=1")
    with plain_server(EngineName.POSTGRES) as url, psycopg.connect(url, autocommit=True) as plain:
        for seed in range(3):
            writer = deployment.pids()[deployment.status()["writer"]]
            with deployment.connect() as ours:
                for session in plain, ours:
                    for statement in _statements(seed):
                        session.execute(statement)
                deployment.kill_at_once([writer])
            deployment.until(deployment.answers)
            deployment.until(lambda: all(each["state"] == "ok" for each in deployment.status()["instances"]))
            with deployment.connect() as ours:
                assert _tables(ours) == _tables(plain)
        with deployment.connect() as ours:
            for session in plain, ours:
                for statement in _statements(3):
                    session.execute(statement)
        deployment.must("clone", "copy", "--at", datetime.now(UTC).isoformat())
        with deployment.writer_of("copy")() as copy:
            assert _tables(copy) == _tables(plain)
    assert deployment.unequal_readers() == [] and deployment.damage("copy") == []


@pytest.mark.parametrize("level", ["replica", "minimal"])
def test_a_clone_has_working_unlogged_tables_right_after_their_creation(deployment, level):
    deployment.up(
        "--copies=1", f"--set=wal_level={level}", "--set=checkpoint_timeout=1h", "--set=max_wal_size=100GB"
    )
    with deployment.connect() as session:
        session.execute(
            "CREATE EXTENSION bloom; CREATE UNLOGGED TABLE u (id serial); CREATE INDEX ON u USING bloom (id)"
        )
        session.execute("CREATE DATABASE second TEMPLATE main")
    url = deployment.must("clone", "copy").split()[-1]
    for database in "main", "second":
        with psycopg.connect(url, dbname=database) as session:
            assert session.execute("INSERT INTO u DEFAULT VALUES RETURNING id").fetchall() == [(1,)]


def test_logical_decoding_spills_and_decodes_again_after_a_kill(deployment):
    deployment.up("--copies=1", "--set", "wal_level=logical", "--set", "logical_decoding_work_mem=64kB")
    peek = "SELECT data FROM pg_logical_slot_peek_changes('s', NULL, NULL) WHERE data LIKE 'table public.t:%'"
    expected = [(f"table public.t: INSERT: n[integer]:{n}",) for n in range(2000)]
    with deployment.connect() as session:
        session.execute("SELECT pg_create_logical_replication_slot('s', 'test_decoding')")
        session.execute("CREATE TABLE t AS SELECT generate_series(0, 1999) AS n")
        assert session.execute(peek).fetchall() == expected
        assert session.execute("SELECT spill_txns > 0 FROM pg_stat_replication_slots").fetchone() == (True,)
    deployment.kill_at_once([deployment.pids()["db1"]])
    deployment.until(deployment.answers)
    with deployment.connect() as session:
        assert session.execute(peek).fetchall() == expected
