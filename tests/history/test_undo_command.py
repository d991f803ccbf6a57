"""The options, the advice and the rehearsals of the commands, on copies of a plain server's files."""

import json
import shlex

import pytest

from operations.history.search import commit_time
from sixfold.testing.drivers import rows
from tests.harness.busy_histories import dump, execute, succeed
from tests.harness.plain_past import PlainPast

pytestmark = pytest.mark.long

_only_postgres = pytest.mark.parametrize("server", ["postgres"], indirect=True)


def _span(past: PlainPast, *mistake: str) -> list[str]:
    execute(
        past.session,
        "CREATE TABLE t (id int PRIMARY KEY, plan varchar(9) DEFAULT 'pro', updated_at timestamp NULL)",
        "INSERT INTO t (id) VALUES (1), (2)",
    )
    past.record()
    execute(past.session, *mistake)
    past.record()
    old, new = (commit_time(commit.time_us) for commit in past.commits)
    return ["--at", old, "--to", new]


@_only_postgres
def test_the_error_prints_the_command_that_ignores_a_column(server: PlainPast) -> None:
    undo = ["undo", *_span(server, "UPDATE t SET plan = 'free', updated_at = now()"), "--all-transactions"]
    execute(server.session, "UPDATE t SET updated_at = now() WHERE id = 1")
    preview = json.loads(succeed(server, *undo, "--merge", "--skip-changed", "--json"))
    assert (preview["rows"], preview["skipped"], preview["applied"]) == (2, 1, False)
    assert rows(server.session, "SELECT DISTINCT plan FROM t") == [("free",)]

    refusal = server.run(*undo, "--apply").stderr
    assert refusal.splitlines()[-1].endswith(f"public.t --at '{undo[2]}' --as t_old")
    _, *advised = shlex.split(refusal.partition("run: ")[2].splitlines()[0])
    assert advised[-3:] == ["--merge", "--ignore-column", "updated_at"]
    assert "  public.t (id = '1')\n" in succeed(server, *advised)
    assert rows(server.session, "SELECT DISTINCT plan FROM t") == [("pro",)]


@_only_postgres
def test_a_span_has_a_limit_in_which_savepoints_and_rollbacks_do_not_count(server: PlainPast) -> None:
    rolled_back = "BEGIN; DELETE FROM t; ROLLBACK"
    nested = "BEGIN; SAVEPOINT a; DELETE FROM t WHERE id = 1; SAVEPOINT b; UPDATE t SET plan = ''; COMMIT"
    span = _span(server, rolled_back, nested, "SELECT pg_switch_wal()", "INSERT INTO t VALUES (3)")
    result = server.run("diff", *span, "--rows", "--json", "--exit-code")
    assert (result.returncode, len(json.loads(result.stdout)["rows"])) == (3, 3)
    for options in ((), ("--table", "t", "--max-transactions", "1")):
        assert "has 2 transactions" in server.run("undo", *span, "--apply", *options).stderr
    assert rows(server.session, "SELECT id FROM t ORDER BY id") == [(2,), (3,)]
    assert "The span has 2 transactions." in succeed(
        server, "undo", *span, "--apply", "--max-transactions", "2"
    )
    assert rows(server.session, "SELECT id FROM t ORDER BY id") == [(1,), (2,)]


@_only_postgres
def test_queries_that_cannot_be_searched_are_refused(server: PlainPast) -> None:
    since = _span(server, "DELETE FROM t")[1]
    assert "different answers" in server.run("when", "SELECT random()").stderr
    assert "found no change" in server.run("when", "SELECT 1", "--since", since).stderr


@_only_postgres
def test_unlogged_tables_return_empty_only_on_request(server: PlainPast) -> None:
    execute(
        server.session,
        "CREATE UNLOGGED TABLE carts AS SELECT 1 AS n; CREATE TABLE visits (n int) PARTITION BY LIST (n)",
        "CREATE UNLOGGED TABLE recent PARTITION OF visits DEFAULT",
        "CREATE TABLE base (n int); CREATE UNLOGGED TABLE derived () INHERITS (base)",
    )
    at = _span(server, "DROP TABLE carts, recent, base CASCADE")[:2]
    assert "partitions by their names: public.recent" in server.run("restore-table", "visits", *at).stderr
    execute(server.session, "DROP TABLE visits")
    for table, unlogged in (("carts", "carts"), ("visits", "recent"), ("base", "derived")):
        assert f"public.{unlogged}. Add --allow-empty" in server.run("restore-table", table, *at).stderr
    done = json.loads(succeed(server, "restore-table", "visits", *at, "--allow-empty", "--json"))
    assert done["notices"] == ["public.recent is unlogged, so its rows have no history"]


@pytest.mark.parametrize("server", ["mysql"], indirect=True)
def test_a_failure_on_the_clone_writes_nothing_to_mysql(server: PlainPast) -> None:
    span = _span(server, "DELETE FROM t WHERE id = 1", "ALTER TABLE t DROP plan")
    execute(server.session, "ALTER TABLE t ADD needed int NOT NULL")
    before, history = dump(server.name, server.session), rows(server.session, "SELECT @@gtid_executed")
    assert (
        "nothing was undone: Field 'needed'"
        in server.run("undo", *span, "--apply", "--all-transactions").stderr
    )
    assert (dump(server.name, server.session), rows(server.session, "SELECT @@gtid_executed")) == (
        before,
        history,
    )
