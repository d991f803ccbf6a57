"""Later changes of other columns, and columns that were added since, are kept."""

import pytest

from cluster.engine import EngineName

_USERS = (
    "CREATE TABLE users (id int PRIMARY KEY, email varchar(20) UNIQUE, name text, logins int)",
    "INSERT INTO users VALUES (1, 'a', 'Ann', 0), (2, 'b', 'Bob', 0), (3, 'c', NULL, 0)",
)
_SETUP = "; ".join(_USERS)


def _users(database) -> list[tuple]:
    return database.rows("SELECT * FROM users ORDER BY id")


def test_only_a_column_that_changed_twice_is_a_conflict(database) -> None:
    database.run(*_USERS)
    old, new = database.mistake("UPDATE users SET name = 'x'")
    database.run("UPDATE users SET logins = 1", "UPDATE users SET name = 'Bo' WHERE id = 2")
    script = database.undo_script(old, new, merge=True, skip_changed=True)
    database.run("UPDATE users SET logins = 2")  # the application does not wait for the undo
    assert database.apply(script) == ""
    assert (database.outcome.rows, database.outcome.conflicts.rows.first) == (2, ["s.users (id = '2')"])
    assert sorted(database.outcome.merged) == ["s.users (id = '1')", "s.users (id = '3')"]
    assert _users(database) == [(1, "a", "Ann", 2), (2, "b", "Bo", 2), (3, "c", None, 2)]


def test_a_conflict_leaves_out_only_its_own_column(database) -> None:
    database.run(*_USERS)
    span = database.mistake("UPDATE users SET name = 'x', logins = 1 WHERE id = 1")
    database.run("UPDATE users SET logins = 2")
    script = database.undo_script(*span, merge=True, skip_changed=True)
    assert (database.apply(script), database.outcome.conflicts.columns) == ("", {"logins"})
    assert _users(database)[0] == (1, "a", "Ann", 2)


def test_without_merge_any_later_change_is_a_conflict(database) -> None:
    database.run(*_USERS)
    span = database.mistake("UPDATE users SET name = 'x'")
    database.run("UPDATE users SET logins = 1")
    assert "3 of these rows changed again" in database.apply(database.undo_script(*span))


@pytest.mark.parametrize(
    "later", ["DELETE FROM users WHERE id = 11", "UPDATE users SET id = 21 WHERE id = 11"]
)
def test_a_row_whose_key_changed_twice_is_a_conflict(database, later: str) -> None:
    database.run(*_USERS)
    span = database.mistake("UPDATE users SET id = 11, email = NULL WHERE id = 1")
    database.run(later)
    assert database.apply(database.undo_script(*span, merge=True)).endswith("later: s.users (id = '11')")


def test_an_inserted_row_that_was_deleted_since_is_no_conflict(database) -> None:
    database.run(*_USERS)
    span = database.mistake("INSERT INTO users (id) VALUES (4), (5)")
    database.run("DELETE FROM users WHERE id = 4")
    script = database.undo_script(*span, merge=True)
    assert (database.apply(script), len(_users(database))) == ("", 3)


def test_inserted_and_deleted_rows_are_merged_too(database) -> None:
    database.run(*_USERS)
    span = database.mistake(
        "UPDATE users SET name = 'x'",
        "INSERT INTO users (id) VALUES (4), (5), (6)",
    )
    database.run("DELETE FROM users WHERE id IN (2, 4)", "UPDATE users SET logins = 1 WHERE id = 5")
    assert database.apply(database.undo_script(*span, merge=True, skip_changed=True)) == ""
    assert database.outcome.conflicts.rows.first == ["s.users (id = '5')"]
    assert database.outcome.notices == [
        "1 row of s.users that the span changed and a later commit deleted will not return"
    ]
    assert _users(database) == [(1, "a", "Ann", 0), (3, "c", None, 0), (5, None, None, 1)]


def test_unique_values_return_while_other_columns_keep_changing(database) -> None:
    database.run(*_USERS)
    if database.name is EngineName.POSTGRES:
        database.run("CREATE UNIQUE INDEX ON users (lower(name))")
    script = database.undo_script(*database.mistake("UPDATE users SET email = concat('x', id)"), merge=True)
    database.run("UPDATE users SET logins = id")
    assert database.apply(script) == ""
    assert _users(database) == [(1, "a", "Ann", 1), (2, "b", "Bob", 2), (3, "c", None, 3)]


@pytest.mark.parametrize("table", ["users", "keyless"])
def test_a_row_whose_key_may_have_changed_is_not_skipped(database, table: str) -> None:
    database.run(*_USERS, "CREATE TABLE keyless AS SELECT * FROM users")
    span = database.mistake(f"UPDATE {table} SET id = id + 10, email = NULL")
    database.run(f"UPDATE {table} SET logins = 1 WHERE id = 11")
    script = database.undo_script(*span, merge=True, skip_changed=True)
    assert "may have changed its key" in database.apply(script)
    assert database.rows(f"SELECT count(*), min(id) FROM {table}") == [(3, 11)]


@pytest.mark.parametrize(
    ("mistake", "later"),
    [
        ("UPDATE users SET name = 'x'", "UPDATE users SET name = 'y' WHERE id = 3"),
        (
            "UPDATE users SET email = NULL; UPDATE users SET email = 'b' WHERE id = 1",
            "UPDATE users SET email = 'z' WHERE id = 2",
        ),
    ],
)
def test_a_change_after_the_script_was_built_is_never_overwritten(database, mistake: str, later: str) -> None:
    database.run(*_USERS)
    script = database.undo_script(*database.mistake(*mistake.split("; ")), merge=True)
    database.run(later)
    before = _users(database)
    assert "1 of these rows changed again" in database.apply(script)
    assert "s.users has changed" in database.apply_text(script)
    assert _users(database) == before


def test_a_merged_foreign_key_is_verified(database) -> None:
    database.run(
        "CREATE TABLE p (a int, b int, PRIMARY KEY (a, b))",
        "CREATE TABLE c (id int PRIMARY KEY, a int, b int, CONSTRAINT pair FOREIGN KEY (a, b) REFERENCES p (a, b))",
        "INSERT INTO p VALUES (1, 1), (2, 1), (2, 2)",
        "INSERT INTO c VALUES (1, 1, 1)",
    )
    span = database.mistake("UPDATE c SET a = 2")
    database.run("UPDATE c SET b = 2")
    assert "pair" in database.apply(database.undo_script(*span, merge=True))


def test_a_generated_column_follows_the_merged_values(database) -> None:
    database.run(
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int, total int GENERATED ALWAYS AS (a + b) STORED)",
        "INSERT INTO t (id, a, b) VALUES (1, 1, 10)",
    )
    span = database.mistake("UPDATE t SET a = 2")
    database.run("UPDATE t SET b = 20")
    assert database.apply(database.undo_script(*span, merge=True)) == ""
    assert database.rows("SELECT total FROM t") == [(21,)]


@pytest.mark.long
def test_mysql_keeps_the_later_time_of_an_automatic_column(mysql) -> None:
    mysql.run(
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int, at datetime ON UPDATE CURRENT_TIMESTAMP)",
        "INSERT INTO t VALUES (1, 0, 0, '2001-01-01'), (2, 0, 0, '2001-01-01')",
    )
    span = mysql.mistake("UPDATE t SET a = 1")
    mysql.run("UPDATE t SET b = 1, at = '2002-01-01' WHERE id = 2")
    assert mysql.apply(mysql.undo_script(*span, merge=True)) == ""
    assert mysql.rows("SELECT a, b, year(at) FROM t ORDER BY id") == [(0, 0, 2001), (0, 1, 2002)]


def test_added_columns_keep_their_values_and_restored_rows_get_defaults(timeline) -> None:
    timeline.begin(
        f"{_SETUP}; CREATE TABLE log (n int); INSERT INTO log VALUES (1), (1)",
        "DELETE FROM users WHERE id = 3; UPDATE users SET email = NULL; DELETE FROM log",
        "ALTER TABLE users ADD plan int NOT NULL DEFAULT 7, ADD note text; UPDATE users SET note = 'n' WHERE id < 3;"
        " ALTER TABLE log ADD level int DEFAULT 2",
    )
    timeline.undo()
    timeline.assert_as_without_mistake()


def test_an_added_column_without_a_default_needs_one(timeline) -> None:
    timeline.begin(_SETUP, "DELETE FROM users", "ALTER TABLE users ADD plan int NOT NULL")
    assert "plan" in timeline.refusal()
    timeline.run("ALTER TABLE users ALTER plan SET DEFAULT 7")
    timeline.undo()
    assert timeline.rows("SELECT plan FROM users") == [("7",)] * 3
