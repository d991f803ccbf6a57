"""Suites that clone a cluster or snapshot of a running deployment."""

import json
import re

import pytest

from sixfold.testing import Cluster
from sixfold.testing.drivers import DRIVERS, rows
from tests.harness.waiting import wait_until
from tests.testing.suites import PLUGIN

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]

_PREPARE = """
@pytest.fixture(scope="session")
def sixfold_prepare():
    def prepare(cluster):
        with cluster.connect() as db, db.cursor() as cursor:
            cursor.execute("UPDATE t SET n = n + 10")
    return prepare
"""

_TESTS = """
@pytest.mark.parametrize("turn", range(2))
def test_a_clone_has_the_prepared_data(sixfold_clone, turn):
    assert sql(sixfold_clone, "TABLE t") == 11
    sql(sixfold_clone, "UPDATE t SET n = 0")

def test_fails(sixfold_clone):
    sql(sixfold_clone, "UPDATE t SET n = 99")
    pytest.fail()
"""

_AS_ROLE = """
def test_sql_would_use_another_role(sixfold_cluster):
    with pytest.raises(CommandFailed, match="connect"):
        sixfold_cluster.run("sql", "TABLE t")
"""

_DRILLS = """
def test_drills_reach_only_the_clone(sixfold_clone, request):
    before = sixfold_clone.now()
    sql(sixfold_clone, "UPDATE t SET n = 0")
    sixfold_clone.kill_writer()
    sixfold_clone.backtrack(before)
    assert sql(sixfold_clone, "TABLE t") == 11
    for words in (
        "down", "kill az1", "faults kill az1", "faults --json kill db1", "instances restart db1",
        "clusters stop main", "sql --cluster=main TRUNCATE/**/t", "sql --instance db1 TRUNCATE/**/t",
    ):
        with pytest.raises(CommandFailed):
            sixfold_clone.run(*words.split())
    with pytest.raises(CommandFailed, match="other users"):
        request.getfixturevalue("sixfold_aws")
"""


@pytest.fixture
def source(request: pytest.FixtureRequest, running) -> Cluster:
    return running(getattr(request, "param", "postgres"))


def _clones(source: Cluster) -> list[dict]:
    listed = json.loads(source.run("clusters", "--json"))
    return [each for each in listed if each["kind"] == "cluster" and each["name"] != "main"]


def _check_that_only_the_failed_clone_is_left(source: Cluster, output: str) -> None:
    (kept,) = _clones(source)
    assert kept["expires_s"] and kept["endpoint"] in output and f"delete {kept['name']} --" in output
    with DRIVERS[source.engine].connect(
        source.url.replace(f"{source.host}:{source.port}", kept["endpoint"])
    ) as db:
        assert rows(db, "TABLE t") == [(99,)]
    source.run("clusters", "delete", "--yes", kept["name"])
    with source.connect() as db:
        assert rows(db, "TABLE t") == [(1,)]


@pytest.mark.parametrize("source", ["mysql"], indirect=True)
def test_a_cluster_of_a_local_deployment(source: Cluster, suite) -> None:
    suite.write(PLUGIN + _PREPARE, _TESTS + _DRILLS)
    options, writer = ("--sixfold-source=main", "--sixfold-keep-failed"), source.writer()["pid"]
    output = suite.run("1 failed, 3 passed", *options, SIXFOLD_DIR=str(source.folder))
    _check_that_only_the_failed_clone_is_left(source, output)
    assert source.writer()["pid"] == writer


def test_a_snapshot_with_a_clone_token(source: Cluster, suite) -> None:
    suite.write(PLUGIN + _PREPARE, _TESTS + _AS_ROLE)
    token = re.findall(r"SIXFOLD_TOKEN=(\S+)", source.run("tokens", "create", "ci", "--clones-of", "monday"))[
        0
    ]
    (control,) = (each["address"] for each in source.status()["processes"] if each["role"] == "control")
    options = ("--sixfold-source=app@monday/main", "--sixfold-keep-failed")
    output = suite.run("1 failed, 3 passed", *options, SIXFOLD_CONTROL=control, SIXFOLD_TOKEN=token)
    assert token not in output and "://app@" in output and "://app:" not in output
    _check_that_only_the_failed_clone_is_left(source, output)


@pytest.mark.parametrize("source", ["postgres", "mysql"], indirect=True)
def test_run_finds_the_clients_with_a_clone_token(source: Cluster, programs) -> None:
    created = source.run("tokens", "create", "run", "--clones-of", "monday")
    (control,) = (each["address"] for each in source.status()["processes"] if each["role"] == "control")
    client = ["mysql", "main", "-Ne"] if source.engine == "mysql" else ["psql", "-Atc"]
    words = ("--source=app@monday", f"--control={control}", "--", *client, "SELECT current_user, n FROM t")
    run = programs.start(
        "sixfold", "run", *words, SIXFOLD_TOKEN=re.findall(r"SIXFOLD_TOKEN=(\S+)", created)[0]
    )
    output, _ = run.communicate()
    assert run.returncode == 0 and re.fullmatch(r"app\W+1\n", output), output
    assert not _clones(source) and programs.leftovers() == []


def test_a_host_name_wins_over_the_environment(source: Cluster, monkeypatch) -> None:
    monkeypatch.setenv("PGHOSTADDR", "127.0.0.99")
    with DRIVERS[source.engine].connect(source.url.replace(source.host, "localhost")) as db:
        assert rows(db, "TABLE t") == [(1,)]


def test_the_clones_of_a_killed_run_expire(source: Cluster, suite) -> None:
    suite.write(PLUGIN, "def test_dies(sixfold_clone):\n    os.kill(os.getpid(), 9)\n")
    run = suite.start("--sixfold-source=main", "--sixfold-ttl=15 s", SIXFOLD_DIR=str(source.folder))
    output, _ = run.communicate()
    assert run.returncode == -9, output
    wait_until(lambda: not _clones(source), timeout_s=120)
