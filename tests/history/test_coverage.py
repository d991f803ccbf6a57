"""A comparison counts its work, and fails if it would miss a table."""

import pytest

from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.comparison.compare import compare
from operations.comparison.coverage import Compared
from operations.history.selection import select_tables


def _select(database, readers, *typed: str) -> tuple[set[str], str]:
    chosen, notices = select_tables(database.engine, [database.server] * 2, readers, typed)
    return {each.name for each in chosen}, "\n".join(notices)


def test_what_both_sides_have_counts_once(database) -> None:
    database.run("CREATE TABLE t (id int PRIMARY KEY, n int)", "CREATE TABLE unused (n int)")
    database.run("INSERT INTO t VALUES (1, 0), (2, 0), (3, 0)")
    span = database.mistake("UPDATE t SET n = 1 WHERE id = 1", "UPDATE t SET id = 4 WHERE id = 3")
    compare(*span, compared=(compared := Compared()))
    assert str(compared) == "Compared 2 tables and 4 rows."
    with pytest.raises(CommandFailed, match=r"does not cover s\.T,"):
        compare(*span, only=[TableName("s", "T")])


@pytest.mark.long
def test_a_table_that_only_the_catalog_lists_fails_the_comparison(mysql) -> None:
    mysql.run("CREATE TABLE t (n int)", "CREATE USER cleaner", "GRANT DELETE ON s.t TO cleaner")
    server = mysql.server._replace(login=mysql.server.login._replace(user="cleaner"))
    with mysql.engine.reader(server) as old, pytest.raises(CommandFailed, match=r"does not cover s\.t,"):
        compare(old, mysql.snapshot())
    mysql.run("DROP USER cleaner")


@pytest.mark.long
def test_a_misspelled_database_is_no_success(mysql) -> None:
    server = mysql.server._replace(login=mysql.server.login._replace(database="S"), only_database=True)
    with pytest.raises(CommandFailed, match="no database is named 'S'"):
        select_tables(mysql.engine, [server] * 2, mysql.mistake(), [])


def test_unlogged_tables_and_partitions_are_named_and_do_not_suffice(postgres) -> None:
    postgres.run(
        "CREATE UNLOGGED TABLE cache (n int); CREATE TABLE t (n int) PARTITION BY LIST (n)",
        "CREATE UNLOGGED TABLE recent PARTITION OF t DEFAULT",
    )
    span = postgres.mistake()
    assert _select(postgres, span, "t") == (
        {"t"},
        "unlogged tables have no history, and are skipped: s.recent",
    )
    with pytest.raises(CommandFailed, match=r"no table to compare: .*s\.cache"):
        _select(postgres, span, "cache")


def test_a_table_includes_those_that_inherit_from_it(postgres) -> None:
    postgres.run(
        "CREATE TABLE t (n int); CREATE TABLE child () INHERITS (t); CREATE TABLE grandchild () INHERITS (child)",
        "CREATE TABLE added (n int); INSERT INTO added VALUES (1)",
    )
    span = postgres.mistake("ALTER TABLE added INHERIT t")
    chosen, notices = _select(postgres, span, "t")
    assert chosen == {"t", "child", "grandchild"} and notices.endswith("s.added")
    assert [each.summary for each in compare(*span)] == ["inheritance changed"]
