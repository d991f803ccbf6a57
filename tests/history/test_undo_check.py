"""The check refuses values that differ from the old ones, and names what is missing. Each test plants one mistake."""

import pytest

from cluster.engine import EngineName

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


def _plant(timeline, monkeypatch, old: str, new: str) -> None:
    """Replace text in each statement of the script."""
    execute = timeline.engine.execute
    monkeypatch.setattr(
        timeline.engine, "execute", lambda session, text: execute(session, text.replace(old, new))
    )


@pytest.mark.parametrize(
    ("mistake", "old", "new", "error"),
    [
        (
            "UPDATE users SET logins = 1",
            "= old_row.{0}logins",
            "= 7 + old_row.{0}logins",
            "values of s.users",
        ),
        ("DELETE FROM log", "old_row.sixfold_copy >=", "old_row.sixfold_copy >", " of s.log"),
    ],
    ids=["values", "copies"],
)
def test_a_wrong_result_is_refused(timeline, monkeypatch, mistake, old, new, error) -> None:
    timeline.begin(_SHOP, mistake)
    quote = "`" if timeline.name is EngineName.MYSQL else '"'
    _plant(timeline, monkeypatch, old.format(quote), new.format(quote))
    assert error in timeline.refusal()


def test_an_object_that_the_script_has_missed_is_named(postgres_timeline, monkeypatch) -> None:
    postgres_timeline.begin(_SHOP, "ALTER TABLE users DROP age")
    _plant(postgres_timeline, monkeypatch, "CREATE INDEX by_age ON s.users USING btree (age);", "")
    assert postgres_timeline.undo().notices[-1].endswith("does not return: the index s.by_age")
