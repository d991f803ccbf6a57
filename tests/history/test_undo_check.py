"""The check refuses the result of a wrong plan, and nothing changes. Each test plants one mistake."""

import ast
from pathlib import Path

import pytest

from cluster.errors import CommandFailed
from operations.history.undo import check
from operations.history.undo.script import UndoScript

_SHOP = """
CREATE TABLE teams (id int PRIMARY KEY);
CREATE TABLE users (
    id int PRIMARY KEY, name varchar(9), logins int, age int NOT NULL DEFAULT 18, team int,
    CONSTRAINT plays FOREIGN KEY (team) REFERENCES teams (id)
);
CREATE INDEX by_age ON users (age);
CREATE TABLE log (line text);
INSERT INTO teams VALUES (1), (2);
INSERT INTO users VALUES (1, 'Ann', 0, 30, 1), (2, 'Bob', 0, 40, 1), (3, 'Cy', 0, 50, 2);
INSERT INTO log VALUES ('x'), ('x')
"""
_RENAME = "UPDATE users SET name = 'x'"
_DROP = "ALTER TABLE users DROP age"


def _plant(script: UndoScript, edit) -> None:
    """Change the statements that come from the plan and from the restored schema."""
    for writes in script.tables:
        for step in ("deciding", "deleting", "writing"):
            statements = [edit(step, each) for each in getattr(writes, step)()]
            setattr(writes, step, lambda statements=statements: filter(None, statements))
    for step in ("before_staging", "before_rows", "before_defaults", "after_rows"):
        statements = getattr(script.additions, step)
        statements[:] = filter(None, (edit(step, each) for each in statements))


def _omitting(word: str, step: str = ""):
    return lambda at, statement: "" if word in statement and step in ("", at) else statement


def _replacing(old: str, new: str):
    return lambda _, statement: statement.replace(old, new)


def _state(timeline) -> list:
    return [
        timeline.definitions(),
        *(sorted(timeline.rows(f"TABLE {it}"), key=repr) for it in ("users", "log")),
    ]


def _assert_refused(timeline, mistake: str, later: str, edit, error: str, setup: str = _SHOP) -> None:
    timeline.begin(setup, mistake, later)
    before, script = _state(timeline), timeline.script(merge=True)
    _plant(script, edit)
    with pytest.raises(CommandFailed, match=f"nothing was undone: .*{error}"):
        timeline.apply(script)
    assert _state(timeline) == before


@pytest.mark.parametrize(
    ("mistake", "later", "edit", "error"),
    [
        (_RENAME, "", _omitting("UPDATE", "writing"), "column name of s.users"),
        (_RENAME, "UPDATE users SET logins = 1", _omitting("UPDATE", "deciding"), "column name of s.users"),
        (_RENAME, "UPDATE users SET name = 'y'", _omitting("sixfold_conflict"), "column name of s.users"),
        (_RENAME, "UPDATE users SET logins = 1 WHERE id = 1", _replacing(" SET ", " SET logins = 0, "), "logins"),
        ("DELETE FROM users WHERE id = 1", "", _omitting("INSERT"), "a row of s.users would be missing"),
        ("INSERT INTO users (id) VALUES (4)", "", _omitting("DELETE"), "inserted into s.users would stay"),
        ("INSERT INTO users (id) VALUES (4)", _RENAME, _omitting("UPDATE", "deciding"), "would be deleted"),
        ("DELETE FROM log", "", _replacing("o.sixfold_copy >=", "o.sixfold_copy >"), "rows of s.log"),
        (_DROP, "", _omitting("UPDATE", "writing"), "column age of s.users"),
    ],
    ids=["update", "merge", "conflict", "later-value", "insert", "delete", "later-row", "copies", "dropped-values"],
)  # fmt: skip
def test_wrong_rows_are_refused(timeline, mistake: str, later: str, edit, error: str) -> None:
    if error == "logins":  # only the table has that column
        edit = lambda step, it, edit=edit: edit(step, it) if step == "writing" else it  # noqa: E731
    _assert_refused(timeline, mistake, later, edit, error)


@pytest.mark.parametrize(
    ("mistake", "edit", "error"),
    [
        (_DROP, _omitting("CREATE INDEX"), "index s.by_age would be missing"),
        (_DROP, _replacing("(age)", "(age DESC)"), "index s.by_age would differ"),
        (_DROP, _replacing("DEFAULT 18", "DEFAULT 19"), "column age of s.users would differ"),
        (_DROP, _omitting("SET NOT NULL"), "NOT NULL constraint of age of s.users would be missing"),
        (
            "ALTER TABLE users DROP team",
            _omitting("FOREIGN KEY"),
            "constraint plays on s.users would be missing",
        ),
    ],
)
def test_wrong_definitions_are_refused(postgres_timeline, mistake: str, edit, error: str) -> None:
    _assert_refused(postgres_timeline, mistake, "", edit, error)


@pytest.mark.parametrize(
    ("edit", "error"),
    [
        (_replacing("by_n ON s.parts", "by_n ON ONLY s.parts"), "index s.by_n would be missing or invalid"),
        (_omitting("ALTER TABLE ONLY s.later"), "column n of s.later would differ"),
    ],
)
def test_a_later_partition_must_get_the_whole_column(postgres_timeline, edit, error: str) -> None:
    setup = (
        f"{_SHOP}; CREATE TABLE parts (id int PRIMARY KEY, n int DEFAULT 1) PARTITION BY LIST (id);"
        " CREATE INDEX by_n ON parts (n)"
    )
    later = "CREATE TABLE later PARTITION OF parts DEFAULT"
    _assert_refused(postgres_timeline, "ALTER TABLE parts DROP n", later, edit, error, setup)


def test_a_row_that_the_lookup_misses_is_not_taken_for_a_deleted_one(timeline) -> None:
    timeline.begin(_SHOP, _RENAME, "DELETE FROM users WHERE id = 3")
    before, script = _state(timeline), timeline.script(merge=True)
    stage = script.tables[0].stage
    stage._match = lambda alias, match=stage._match: f"{match(alias)} AND t.id <> 2"
    with pytest.raises(
        CommandFailed, match=r"nothing was undone: .*s\.users cannot be found through its key"
    ):
        timeline.apply(script)
    assert _state(timeline) == before


def test_a_counter_behind_its_keys_is_refused(postgres_timeline) -> None:
    setup = f"{_SHOP}; ALTER TABLE log ADD id serial"
    mistake = "TRUNCATE log RESTART IDENTITY"
    _assert_refused(postgres_timeline, mistake, "", _omitting("setval"), "s.log_id_seq would repeat", setup)


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("DEFAULT '18'", "DEFAULT '19'", "column age of s.users would differ"),
        ("(`age`)", "(`id`)", "index by_age"),
    ],
)
def test_mysql_fails_at_the_end_of_a_script_with_a_wrong_definition(mysql_timeline, old, new, error) -> None:
    """The command runs such a script on a clone first."""
    mysql_timeline.begin(_SHOP, _DROP)
    script = mysql_timeline.script()
    script.additions.after_commit[:] = [each.replace(old, new) for each in script.additions.after_commit]
    assert script.needs_rehearsal
    with pytest.raises(CommandFailed, match=error):
        mysql_timeline.apply(script)


def test_the_check_imports_nothing_of_the_plan() -> None:
    folder = Path(check.__file__).parent
    files = [folder / "check.py", folder / "stage.py", *folder.parents[1].glob("*/undo_check.py")]
    nodes = (node for each in files for node in ast.walk(ast.parse(each.read_text())))
    imported = {node.module.rpartition(".")[2] for node in nodes if isinstance(node, ast.ImportFrom)}
    assert len(files) == 4
    assert imported.isdisjoint(
        {"plan", "writes", "schema_restore", "statements", "sequences", "undo_dialect"}
    )
