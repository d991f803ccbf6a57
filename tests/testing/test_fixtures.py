"""`sixfold.testing`, as the examples and other test suites use it."""

import dataclasses
import re
import socket
import tempfile
from pathlib import Path

import pytest

from sixfold.temporary.folders import reserved_ports
from sixfold.testing import CommandFailed, temporary_cluster
from sixfold.testing.clone_pool import ClonePool
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.timeout(300)


def test_the_examples_pass_and_leave_nothing(programs) -> None:
    examples = str(Path(__file__).parents[2] / "examples")
    plugins = ["--disable-plugin-autoload", "-p", "no:cacheprovider"]
    run = programs.start("pytest", examples, *plugins)
    output, _ = run.communicate()
    assert run.returncode == 0 and "4 passed" in output, output
    assert programs.leftovers() == []


def test_ports_that_are_reserved_or_in_use_are_skipped() -> None:
    with reserved_ports() as first, reserved_ports() as second:
        assert first != second
        server = socket.create_server(("127.0.1.11", first + 40))
    with server, reserved_ports() as third:
        assert third != first


def test_a_failed_start_says_why_and_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(CommandFailed, match="NAME=VALUE"), temporary_cluster("--set", "work_mem"):
        pass
    with pytest.raises(ValueError, match="TMPDIR"), temporary_cluster(f"--dir={tmp_path}"):
        pass
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_a_clone_goes_back_and_forward_and_its_reader_takes_over(running) -> None:
    with (cluster := running("postgres")).clone() as clone:
        first = clone.now()
        clone.run("sql", "UPDATE t SET n = 2")
        for moment, expected in [(first, 1), (clone.now(), 2)]:
            clone.backtrack(moment)
            with clone.connect() as session:
                assert session.execute("TABLE t").fetchall() == [(expected,)]
        clone.run("instances", "add")
        old = clone.writer()["pid"]
        clone.kill_writer(wait=False)
        clone.wait_for_writer()
        assert clone.writer()["pid"] != old
    assert clone.name not in cluster.run("clusters")


_CHANGING_SOURCE = """
import dataclasses, os
import pytest

pytest_plugins = ["sixfold.testing.fixtures"]

@pytest.fixture(scope="session")
def sixfold_options():
    options = {"mysql": ["--engine", "mysql"], "postgres": ["--set", "synchronous_commit=off"]}
    return ["--copies", "1", *options[os.environ["ENGINE"]]]

def sql(cluster, statement):
    with cluster.connect() as db, db.cursor() as cursor:
        cursor.execute(statement)
        return cursor.description and cursor.fetchone()[0]

def started_spares(cluster):
    from sixfold.testing.fixtures import _SUITES
    return {each.name for each in _SUITES[cluster].pool._spares if each.command.wait() == 0}

@pytest.fixture(scope="module")
def sixfold_cluster(sixfold_cluster):
    sql(sixfold_cluster, "CREATE TABLE t AS SELECT 1 AS n")
    return sixfold_cluster

def test_the_source_changes_when_the_next_clone_is_running(sixfold_cluster, sixfold_clone):
    assert sql(sixfold_clone, "TABLE t") == 1
    assert started_spares(sixfold_cluster)
    sql(sixfold_cluster, "UPDATE t SET n = 2")

def test_the_next_test_sees_that(sixfold_clone):
    assert sql(sixfold_clone, "TABLE t") == 2

def test_no_clone_is_left(sixfold_cluster):
    unobserved = dataclasses.replace(sixfold_cluster.commands)
    assert "test-" not in unobserved.run("clusters")
"""


@pytest.mark.parametrize("engine", ["postgres", pytest.param("mysql", marks=pytest.mark.long)])
def test_a_test_sees_a_change_of_its_source_and_no_clone_is_left(programs, tmp_path_factory, engine) -> None:
    file = tmp_path_factory.mktemp("suite") / "test_mine.py"
    file.write_text(_CHANGING_SOURCE)
    run = programs.start(
        "pytest", str(file), "--disable-plugin-autoload", ENGINE=engine, MYSQL_PWD="for another server"
    )
    output, _ = run.communicate()
    assert run.returncode == 0 and "3 passed" in output, output
    assert programs.leftovers() == []


@pytest.mark.long
def test_a_spare_clone_is_used_unless_it_has_failed_or_a_command_has_run(running) -> None:
    with ClonePool(cluster := running("postgres")) as pool:

        def gets_a_spare() -> bool:
            spares = [each.name for each in pool._spares]
            with pool.clone() as clone:
                return clone.name in spares

        wait_until(gets_a_spare, timeout_s=240)  # a new writer makes changes of its own
        failed = pool._spares[0]
        failed.command.wait()
        dataclasses.replace(cluster.commands).run(
            "clusters", "delete", "--yes", failed.name
        )  # the pool does not observe this
        with pool.clone(following=1) as clone:
            assert clone.name != failed.name and pool._spares
            assert set(re.findall(r"test-\w+", clone.run("clusters", "--json"))) == {clone.name}


@pytest.mark.long
def test_the_fixtures_run_the_chosen_version(programs, tmp_path: Path) -> None:
    (suite := tmp_path / "test_suite.py").write_text("""
import pytest

pytest_plugins = ["sixfold.testing.fixtures"]

@pytest.fixture(scope="session", params=["18"])
def sixfold_engine_version(request):
    return request.param

@pytest.fixture(scope="session")
def sixfold_options():
    return ["--copies", "1"]

def test_version(sixfold_clone, sixfold_engine_version):
    with sixfold_clone.connect() as session:
        assert session.info.server_version // 10_000 == int(sixfold_engine_version)
""")
    output, _ = programs.start("pytest", str(suite), "--disable-plugin-autoload").communicate()
    assert "1 passed" in output, output
