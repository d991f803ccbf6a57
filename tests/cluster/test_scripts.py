"""`sixfold sql < file`, printed commands and a moved data directory, on one real cluster."""

import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from runtime import pids
from runtime.data_directory import DataDirectory
from sixfold.testing.drivers import DRIVERS, rows
from tests.harness.postgres_database import Database
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until

_OF_ANOTHER_SERVER = """-- PostgreSQL database cluster dump
DROP DATABASE shop;
DROP ROLE postgres;
CREATE ROLE postgres;
ALTER ROLE postgres WITH SUPERUSER LOGIN;
CREATE ROLE app;
GRANT pg_monitor TO app GRANTED BY postgres;
CREATE TABLESPACE fast OWNER app LOCATION '/mnt/fast';
CREATE TABLE t (line text) TABLESPACE fast;
COPY t FROM stdin;
CREATE ROLE sixfold;
\\.
"""


@pytest.fixture
def cluster(reused: Cluster) -> Cluster:
    return reused


def test_the_printed_undo_command_of_a_backtrack_works(cluster: Cluster) -> None:
    command = [sys.executable, "-m", "sixfold", "backtrack", "--dir", cluster.folder.path, "now"]
    printed = subprocess.check_output(command, text=True)
    assert printed.startswith("Requested time: 2")
    back = shlex.split(printed.partition("To undo the backtrack: ")[2])
    assert back[:-1] == ["sixfold", "backtrack", "--dir", str(cluster.folder.path)]
    cluster.until(lambda: "Would backtrack" in cluster.run(*back[1:], "--dry-run").stdout)


@pytest.mark.long
def test_dumps_of_whole_servers_are_restored(cluster: Cluster) -> None:
    main = Database("127.0.0.1", cluster.port)
    first = cluster.run("sql", stdin=_OF_ANOTHER_SERVER)
    assert first.returncode == 0 and "tablespace fast is created in place" in first.stderr
    dumps = main.run("pg_dumpall"), main.run("pg_dumpall", "--clean", "--quote-all-identifiers")
    main.psql("DROP TABLE t; DROP TABLESPACE fast; DROP ROLE app, postgres;")
    for dump in dumps:
        cluster.must("sql", stdin=dump)
        found = main.psql("SELECT line, tablespace FROM t, pg_tables WHERE tablename = 't'; DELETE FROM t;")
        assert found == "CREATE ROLE sixfold;|fast\n"


def test_a_tablespace_elsewhere_is_refused_with_the_reason(cluster: Cluster) -> None:
    refused = cluster.run("sql", "CREATE TABLESPACE far LOCATION '/mnt/far'")
    assert refused.returncode == 1 and "outside the volume" in refused.stderr


def test_an_open_pipe_gets_each_answer_and_an_error_ends_the_command(cluster: Cluster) -> None:
    command = [sys.executable, "-m", "sixfold", "sql", "--dir", cluster.folder.path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as sql:
        sql.stdin.write(b"SELECT 6 * 7;\n")
        assert any(b"42" in line for line in sql.stdout)
        sql.stdin.write(b"SELECT 1 / 0;\n")
        assert sql.wait() == 1


_SLEEPERS = {
    "postgres": (
        "SELECT pg_sleep(400)",
        "SELECT format('SELECT pg_terminate_backend(%s)', pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
    ),
    "mysql": (
        "SELECT sleep(400)",
        "SELECT concat('KILL ', id) FROM performance_schema.processlist WHERE state = 'User sleep'",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("engine", list(_SLEEPERS))
def test_a_lost_connection_leaves_the_outcome_unknown(cluster: Cluster, engine: str) -> None:
    (sleep, kills), scheme = _SLEEPERS[engine], {"postgres": "postgresql"}.get(engine, engine)
    cluster.must("clusters", "create", "lossy", "--engine", engine)
    url, sql = f"{scheme}://sixfold@{cluster.spec().endpoint_of('lossy')}/main", ("sql", "--cluster", "lossy")
    with closing(DRIVERS[engine].connect(url)) as session, ThreadPoolExecutor() as pool:
        runs = [pool.submit(cluster.run, *sql, sleep, *more) for more in ((), ("--json",))]
        runs.append(pool.submit(cluster.run, *sql, stdin=f"{sleep};\n"))
        wait_until(lambda: len(rows(session, kills)) == len(runs), "the statements to start", 60)
        for (kill,) in rows(session, kills):
            session.cursor().execute(kill)
    for each in runs:
        assert each.result().returncode == 1 and "outcome is unknown" in each.result().stderr
    refusal = cluster.run(*sql, "SELECT nothing").stderr
    assert "nothing" in refusal and "outcome" not in refusal


def test_down_stops_a_cluster_whose_directory_was_moved(cluster: Cluster) -> None:
    running, old = cluster.pids().values(), cluster.folder.path
    copy = DataDirectory(old.with_name("copy"))
    copy.make()
    copy.save(cluster.spec())
    assert "is not running" in cluster.must("down", "--dir", "copy")
    new = old.rename(old.with_name("moved"))
    try:
        assert "Stopped" in cluster.must("down", "--dir", "moved")
        assert all(map(pids.has_exited, running))
        with pytest.raises(FileNotFoundError, match="was moved"):
            pids.start(cluster.folder, "s1", ["true"])
    finally:
        if not old.exists():
            new.rename(old)
