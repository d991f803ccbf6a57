"""Suites with a deployment of their own: template databases, kept clones, the cache, and sharing."""

import re
from pathlib import Path

import psycopg
import pytest

from sixfold.temporary.prepared import CACHED_MAX, Preparation, _store
from tests.harness.waiting import wait_until
from tests.testing.suites import PLUGIN

pytestmark = pytest.mark.timeout(400)

_PREPARE = """
@pytest.fixture(scope="session")
def sixfold_options():
    return ["--engine", os.environ.get("ENGINE", "postgres"), "--copies", "1"]

@pytest.fixture(scope="session")
def sixfold_prepare(pytestconfig):
    def prepare(cluster):
        cluster.run("sql", "CREATE TABLE t AS SELECT 1 AS n")
        with (pytestconfig.rootpath / "prepared").open("a") as log:
            log.write("x")
    return prepare
"""

_IMPORTED_BY_NAME = """
import pytest
from sixfold.testing.fixtures import sixfold_clone, sixfold_cluster, sixfold_database, sixfold_engine_version

@pytest.fixture(scope="session")
def sixfold_options():
    return ["--readers", "1", "--copies", "1"]
"""

_OWN_DEPLOYMENT = """
import datetime, time

def test_an_open_connection_is_reported(sixfold_cluster, request):
    sql(sixfold_cluster, "CREATE TABLE t AS SELECT 1 AS n")
    with sixfold_cluster.connect(), pytest.raises(CommandFailed, match="close them"):
        request.getfixturevalue("sixfold_database")

left_open = []

@pytest.mark.parametrize("turn", range(2))
def test_each_test_has_its_own_database(sixfold_cluster, sixfold_database, turn):
    assert sql(sixfold_database, "UPDATE t SET n = n + 1 RETURNING n") == 2
    left_open.extend([sixfold_database.connect(), sixfold_cluster.connect()])

def test_the_databases_are_dropped(sixfold_cluster):
    assert sql(sixfold_cluster, "SELECT count(*) FROM pg_database WHERE datname LIKE 'test%'") == 0
    assert sql(sixfold_cluster, "TABLE t") == 1
    for each in left_open:
        each.close()

def test_a_clone_is_small_has_no_reader_and_spares_its_source(sixfold_clone):
    assert sql(sixfold_clone, "SHOW shared_buffers") == "128MB"
    assert len(sixfold_clone.status()["instances"]) == 1
    for words in (["faults", "kill", "db1"], ["instances", "remove", "db2"]):
        with pytest.raises(CommandFailed, match="not an instance of test-"):
            sixfold_clone.run(*words)

def test_now_ignores_a_frozen_clock(sixfold_cluster, monkeypatch):
    class Frozen(datetime.datetime):
        now = staticmethod(lambda tz=None: datetime.datetime(2024, 5, 1, tzinfo=tz))
    before = datetime.datetime.now(datetime.UTC)
    monkeypatch.setattr("sixfold.testing.cluster.datetime", Frozen)
    monkeypatch.setattr(time, "time", lambda: 0.0)
    assert sixfold_cluster.now() >= before
"""


def test_fixtures_that_are_imported_by_name(suite) -> None:
    suite.write(_IMPORTED_BY_NAME, _OWN_DEPLOYMENT)
    suite.run("6 passed", SIXFOLD_MEMORY_BYTES="")
    assert suite.programs.leftovers() == []


_LARGE_TEMPLATE = """
from sixfold.testing.database import Template

def test_the_copy(sixfold_cluster):
    sql(sixfold_cluster, "CREATE TABLE t AS SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, 70000) n")
    template = Template(sixfold_cluster)
    before = sql(sixfold_cluster, "SELECT pg_current_wal_lsn()")
    with template.database() as copy:
        assert sql(copy, f"SELECT pg_current_wal_lsn() - '{before}'") < 1_000_000
        sql(copy, "DELETE FROM t WHERE n = 1")
        sixfold_cluster.kill_writer()
        assert sql(copy, "SELECT count(*) FROM t WHERE repeat = repeat(md5(n::text), 30)") == 69999
"""


def test_a_large_template_is_copied_without_wal_and_survives_a_crash(suite) -> None:
    suite.write(PLUGIN + _PREPARE.replace("TABLE t", "TABLE other"), _LARGE_TEMPLATE)
    suite.run("1 passed")


@pytest.mark.parametrize("option", ["--sixfold-source=postgresql://me:secret@host/db", "--sixfold-ttl=soon"])
def test_a_bad_option_is_a_usage_error(suite, option: str) -> None:
    suite.write(PLUGIN, "")
    run = suite.start(option)
    output, _ = run.communicate()
    assert run.returncode == pytest.ExitCode.USAGE_ERROR and "such as" in output and "secret" not in output


def test_the_cache_keeps_the_newest_entries(tmp_path: Path) -> None:
    (folder := tmp_path / "data").mkdir()
    (cache := tmp_path / "cache").mkdir()
    for key in range(CACHED_MAX + 2):
        _store(folder, cache / str(key))
    assert len(list(cache.iterdir())) == CACHED_MAX and (cache / str(key)).exists()


_KEY = """
@pytest.fixture(scope="session")
def sixfold_cache_key():
    return "a"
"""

_WORKERS = """
def test_each_worker_has_its_own_cluster(sixfold_cluster, pytestconfig, worker_id):
    assert sql(sixfold_cluster, "TABLE t") == 1
    sql(sixfold_cluster, "CREATE TABLE only_once (n int)")
    (pytestconfig.rootpath / f"folder-{worker_id}").write_text(str(sixfold_cluster.folder))
"""


@pytest.mark.long
def test_workers_share_a_deployment_that_is_prepared_once(suite) -> None:
    suite.write(PLUGIN + _PREPARE + _KEY, _WORKERS)
    suite.run("2 passed", "--sixfold-shared", "--dist=each", "--tx=2*popen", ENGINE="mysql")
    first, second = (each.read_text() for each in suite.folder.glob("folder-*"))
    assert first == second
    suite.run("1 passed", ENGINE="mysql")
    assert (suite.folder / "prepared").read_text() == "x"
    assert suite.programs.leftovers() == []


def test_another_key_or_other_options_need_another_preparation() -> None:
    keys = [((), "a"), ((), "b"), (("--database=shop",), "a")]
    assert len({Preparation(options, key=key).digest for options, key in keys}) == len(keys)


_CRASH = """
@pytest.fixture(scope="session")
def sixfold_options():
    return ["--copies", "1", "--readers=1", "--database", "shop"]

def test_the_cluster_has_the_reader_and_the_database_of_the_options(sixfold_cluster):
    assert sorted(each["role"] for each in sixfold_cluster.status()["instances"]) == ["reader", "writer"]
    assert sixfold_cluster.database == "shop"
    with pytest.raises(CommandFailed, match="az1 is not an instance"):
        sixfold_cluster.run("faults", "kill", "az1")

def test_the_worker_dies(sixfold_cluster):
    os._exit(1)
"""


@pytest.mark.long
def test_a_shared_deployment_is_removed_after_its_last_worker_has_died(suite) -> None:
    suite.write(PLUGIN + _PREPARE, _CRASH)
    suite.run("1 failed, 1 passed", "--sixfold-shared", "-n1", "--max-worker-restart=0")
    wait_until(lambda: suite.programs.leftovers() == [])


_FAILING = """
def test_clone(sixfold_clone):
    assert sql(sixfold_clone, "UPDATE t SET n = 2 RETURNING n") == 0

def test_database(sixfold_database):
    assert sql(sixfold_database, "UPDATE t SET n = 3 RETURNING n") == 0
"""


@pytest.mark.long
def test_what_a_failed_test_has_written_is_kept(suite) -> None:
    suite.write(PLUGIN + _PREPARE, _FAILING)
    options = ("--sixfold-shared", "-n1")
    output = suite.run("2 failed", "--sixfold-keep-failed", "--sixfold-ttl=5 minutes", *options)
    kept = sorted(re.findall(r"::(test_\w+): (\S+) is kept .* `rm (\S+)`", output))
    try:
        for (_, url, _), expected in zip(kept, (2, 3), strict=True):
            with psycopg.connect(url) as session:
                assert session.execute("TABLE t").fetchall() == [(expected,)]
    finally:
        Path(kept[0][2]).unlink()
    wait_until(lambda: suite.programs.leftovers() == [])
