"""An undo ends right, or refuses, whatever the application and its migrations have done meanwhile."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from operations.history.undo.run import ChangedAgain
from tests.harness.waiting import wait_until

_CUSTOMERS = (
    "CREATE TABLE t (id int PRIMARY KEY, plan varchar(9), logins int, updated_at timestamp NULL);"
    " INSERT INTO t VALUES (1, 'pro', 0, NULL), (2, 'pro', 0, NULL)"
)
_FREE = "UPDATE t SET plan = 'free', updated_at = '2001-01-01'"
_LOGIN = "UPDATE t SET logins = logins + 1, updated_at = '2002-01-01' WHERE id = 1"


def _retype(timeline, column: str, type: str) -> str:
    return f"ALTER TABLE t {f'MODIFY {column}' if timeline.name is EngineName.MYSQL else f'ALTER {column} TYPE'} {type}"


def test_an_ignored_column_keeps_its_values_and_is_suggested(timeline) -> None:
    timeline.begin(_CUSTOMERS, _FREE, _LOGIN)
    with pytest.raises(ChangedAgain) as refusal:
        timeline.undo()
    assert refusal.value.conflicts.can_merge
    assert refusal.value.conflicts.columns == {"updated_at"}
    with pytest.raises(CommandFailed, match="cannot ignore 'updated'"):
        timeline.undo(ignored_columns=["updated"])
    timeline.undo(merge=True, ignored_columns=["t.updated_at"])
    assert timeline.rows("SELECT plan, logins, extract(year FROM updated_at) FROM t ORDER BY id") == [
        ("pro", "1", "2002"),
        ("pro", "0", "2001"),
    ]


def test_a_real_conflict_stops_an_undo_that_ignores_a_column(timeline) -> None:
    timeline.begin(_CUSTOMERS, _FREE, f"{_LOGIN}; UPDATE t SET plan = 'team' WHERE id = 2")
    for ignored in ([], ["updated_at"]):
        with pytest.raises(ChangedAgain, match="in plan") as refusal:
            timeline.undo(merge=True, ignored_columns=ignored)
        assert not refusal.value.conflicts.can_merge


def test_conflicts_are_decided_when_the_script_runs(timeline) -> None:
    timeline.begin(_CUSTOMERS, _FREE)
    script = timeline.script(merge=True, skip_changed=True)
    timeline.run(f"{_LOGIN}; UPDATE t SET plan = 'team' WHERE id = 2")
    timeline.apply_text(script)
    assert timeline.rows("SELECT plan, logins FROM t ORDER BY id") == [("pro", "1"), ("team", "0")]


def test_clients_pass_an_undo_that_waits_for_a_long_transaction(postgres_timeline) -> None:
    timeline, waits = postgres_timeline, "SELECT count(*) FROM pg_locks WHERE NOT granted"
    timeline.begin(_CUSTOMERS, _FREE)
    script, has_written = timeline.script(merge=True, ignored_columns=["updated_at"]), threading.Event()
    with timeline.engine.connect(timeline.live) as slow, ThreadPoolExecutor() as pool:
        slow.execute("BEGIN; UPDATE s.t SET logins = 5 WHERE id = 2")
        undo = pool.submit(timeline.apply, script)
        wait_until(lambda: timeline.rows(waits) == [("1",)], "the undo to wait")
        pool.submit(lambda: (timeline.run(_LOGIN), has_written.set()))
        wait_until(has_written.is_set, "the other client")
        slow.execute("COMMIT")
        undo.result()
    assert timeline.rows("SELECT plan, logins FROM t ORDER BY id") == [("pro", "1"), ("pro", "5")]


@pytest.mark.parametrize("is_later", [False, True])
def test_a_varchar_may_have_become_longer(timeline, is_later: bool) -> None:
    widen, mistake = _retype(timeline, "plan", "varchar(30)"), f"DELETE FROM t WHERE id = 1; {_FREE}"
    timeline.begin(
        _CUSTOMERS,
        mistake if is_later else f"{mistake}; {widen}",
        f"{widen}; INSERT INTO t (id, plan) VALUES (3, repeat('x', 30))",
    )
    timeline.undo()
    timeline.assert_as_without_mistake()


@pytest.mark.parametrize(
    "change",
    [
        "logins TYPE bigint USING logins * 100",
        "logins TYPE int USING 100",
        "price TYPE int USING price * 100",
    ],
)
def test_converted_values_are_refused(postgres_timeline, change: str) -> None:
    postgres_timeline.begin(f"{_CUSTOMERS}; ALTER TABLE t ADD price int DEFAULT 5", "DELETE FROM t")
    script = postgres_timeline.script()
    postgres_timeline.run(f"ALTER TABLE t ALTER {change}")
    assert f"{change.split()[0]} of s.t has been redefined" in postgres_timeline.refusal()
    with pytest.raises(CommandFailed, match="has changed since this undo was planned"):
        postgres_timeline.apply(script)


_NOTES = "CREATE TABLE t (id int PRIMARY KEY{}); {}; INSERT INTO t VALUES (1, 'owes money'), (2, 'complains')"


@pytest.mark.parametrize(
    "setup", [(", notes text", "SELECT 1"), ("", "ALTER TABLE t ADD notes text")], ids=["created", "added"]
)
@pytest.mark.parametrize(
    "later",
    [
        "ALTER TABLE t RENAME COLUMN notes TO staff_notes; ALTER TABLE t ADD notes text",
        "ALTER TABLE t DROP notes; ALTER TABLE t ADD notes text",
        "ALTER TABLE t RENAME TO archive; CREATE TABLE t (id int PRIMARY KEY, notes text)",
        "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, notes text)",
    ],
    ids=["renamed column", "replaced column", "renamed table", "replaced table"],
)
def test_values_never_follow_a_name_that_has_moved(timeline, setup, later: str) -> None:
    timeline.begin(_NOTES.format(*setup), "DELETE FROM t WHERE id = 1", later)
    refusal = timeline.refusal()
    if "RENAME" in later:
        timeline.follow(refusal)
        timeline.undo()
        assert timeline.rows("SELECT notes FROM t ORDER BY id") == [("owes money",), ("complains",)]


def test_a_printed_script_refuses_a_name_that_has_moved_since(timeline) -> None:
    timeline.begin(_CUSTOMERS, "DELETE FROM t")
    script = timeline.script()
    timeline.run(f"ALTER TABLE t RENAME TO archive; {_CUSTOMERS}; DELETE FROM t")
    with pytest.raises(CommandFailed, match=r"definition of s\.t has changed"):
        timeline.apply(script)


@pytest.mark.parametrize(
    "move",
    [
        "ALTER TABLE t RENAME COLUMN plan TO tier; ALTER TABLE t ADD plan varchar(9)",
        f"ALTER TABLE t RENAME TO archive; {_CUSTOMERS}; DELETE FROM t",
    ],
    ids=["column", "table"],
)
def test_a_name_that_moves_while_the_states_are_compared_is_refused(timeline, move: str) -> None:
    timeline.begin(_CUSTOMERS, "DELETE FROM t")
    with pytest.raises(CommandFailed, match=r"definition of s\.t has changed"):
        timeline.undo(progress=lambda *_: timeline.run(move))


def test_a_dropped_table_does_not_refer_to_a_name_that_has_moved(timeline) -> None:
    timeline.begin(
        f"{_CUSTOMERS}; CREATE TABLE c (t int, FOREIGN KEY (t) REFERENCES t (id)); INSERT INTO c VALUES (1)",
        "DROP TABLE c",
        "ALTER TABLE t RENAME TO archive; CREATE TABLE t (id int, CONSTRAINT other PRIMARY KEY (id)); INSERT INTO t VALUES (1)",
    )
    assert "which has been dropped or renamed" in timeline.refusal()


def test_the_old_column_returns_beside_the_one_that_replaced_it(timeline) -> None:
    timeline.begin(
        _CUSTOMERS, "ALTER TABLE t ADD tier varchar(9); UPDATE t SET tier = plan; ALTER TABLE t DROP plan"
    )
    timeline.undo()
    assert timeline.rows("SELECT plan, tier FROM t") == [("pro", "pro")] * 2


@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
def test_replaced_rows_would_lose_the_values_of_an_added_column(timeline, key: str) -> None:
    timeline.begin(
        f"CREATE TABLE t (a int {key}); INSERT INTO t VALUES (1), (2)",
        "UPDATE t SET a = -a",
        "ALTER TABLE t ADD c int DEFAULT 7; UPDATE t SET c = 8",
    )
    assert "lose their values in c" in timeline.refusal()


def test_a_row_under_a_reused_key_gets_no_old_value(timeline) -> None:
    timeline.begin(
        "CREATE TABLE t (bill int PRIMARY KEY, line int, product text, discount int DEFAULT 0);"
        " INSERT INTO t VALUES (1, 1, 'pencil', 90), (2, 1, 'pen', 5)",
        "ALTER TABLE t DROP discount",
        "DELETE FROM t WHERE bill = 1; INSERT INTO t (bill, line, product) VALUES (1, 1, 'piano')",
    )
    with pytest.raises(ChangedAgain, match="bill = '1'"):
        timeline.undo()
    timeline.undo(skip_changed=True)
    timeline.assert_as_without_mistake()


def test_the_default_of_a_later_column_needs_its_parent(timeline) -> None:
    in_place = "SET foreign_key_checks = 0; " if timeline.name is EngineName.MYSQL else ""
    timeline.begin(
        f"{_CUSTOMERS}; CREATE TABLE teams (id int PRIMARY KEY)",
        "DELETE FROM t",
        f"ALTER TABLE t ADD team int DEFAULT 1; {in_place}"
        "ALTER TABLE t ADD CONSTRAINT plays FOREIGN KEY (team) REFERENCES teams (id)",
    )
    with pytest.raises(CommandFailed, match="plays"):
        timeline.undo()


def test_what_does_not_return_is_named(timeline) -> None:
    timeline.begin(f"{_CUSTOMERS}; CREATE VIEW v AS SELECT 1 AS n", "DELETE FROM t; DROP VIEW v")
    assert timeline.undo().notices[-1].endswith("does not return: the view s.v")


def test_the_counter_of_a_table_that_was_empty_goes_on(timeline) -> None:
    restart = " RESTART IDENTITY" * (timeline.name is EngineName.POSTGRES)
    insert = "INSERT INTO t (n) VALUES (1)"
    timeline.begin(f"CREATE TABLE t (id serial, n int); {insert}; DELETE FROM t", f"TRUNCATE t{restart}")
    timeline.undo()
    assert timeline.rows(f"{insert}; SELECT id FROM t") == [("2",)]


_PAIRS = "CREATE TABLE p (a int, b int, PRIMARY KEY (a, b)); INSERT INTO p VALUES (1, 1), (2, 1), (2, 2); CREATE TABLE t (id int PRIMARY KEY, a int, b int)"
_PARTS = (
    "CREATE TABLE t (id int PRIMARY KEY, s varchar(3) DEFAULT 'd', UNIQUE (s, id)) PARTITION BY LIST (id);"
    " CREATE INDEX ON t (s); CREATE TABLE one PARTITION OF t FOR VALUES IN (1, 2); INSERT INTO t VALUES (1, 'a')"
)
_TYPES = (
    "CREATE TYPE mood AS ENUM ('ok', 'sad'); CREATE TYPE pair AS (a int, b int);"
    " CREATE TABLE t (id int PRIMARY KEY, m mood[], p pair); INSERT INTO t VALUES (1, '{ok}', (1, 2))"
)


@pytest.mark.parametrize(
    ("setup", "mistake", "later", "error"),
    [
        (
            f"{_PAIRS}; INSERT INTO t VALUES (1); ALTER TABLE t ADD FOREIGN KEY (a, b) REFERENCES p MATCH FULL",
            "UPDATE t SET a = 1, b = 1", "UPDATE t SET a = 2", "t_a_b_fkey",
        ),
        (
            f"{_PAIRS}; INSERT INTO t VALUES (1, 1, 1); ALTER TABLE t ADD FOREIGN KEY (a, b) REFERENCES p NOT VALID",
            "UPDATE t SET a = 2", "UPDATE t SET b = 2", "t_a_b_fkey",
        ),
        (
            f"{_PAIRS}; INSERT INTO t VALUES (1, 1, 1), (2, 0, 1); ALTER TABLE t ADD CHECK (a >= b) NOT VALID",
            "UPDATE t SET a = 2", "UPDATE t SET b = 2 WHERE id = 1", "t_check",
        ),
        (
            _TYPES, "DELETE FROM t",
            "ALTER TYPE mood RENAME VALUE 'ok' TO 'good'; ALTER TYPE mood RENAME VALUE 'sad' TO 'ok'", "type s.mood",
        ),
        (_TYPES, "DELETE FROM t", "ALTER TYPE pair DROP ATTRIBUTE a, ADD ATTRIBUTE c int", "type s.pair"),
        (_TYPES, "ALTER TYPE pair DROP ATTRIBUTE a, ADD ATTRIBUTE c int", "", "type s.pair"),
        (
            "CREATE DOMAIN d int NOT NULL; CREATE TABLE t (id int PRIMARY KEY, n d); INSERT INTO t VALUES (1, 1)",
            "ALTER TABLE t DROP n", "INSERT INTO t VALUES (2)", "does not allow null",
        ),
        (_PARTS, "ALTER TABLE t DROP s", "", "has partitions"),
        (_PARTS, "DELETE FROM t", "DROP TABLE one; CREATE TABLE one PARTITION OF t DEFAULT", "dropped or detached"),
        (
            "CREATE EXTENSION citext; CREATE TABLE t (id citext PRIMARY KEY); CREATE TABLE c (doc jsonb,"
            " t citext GENERATED ALWAYS AS (doc ->> 'p') STORED REFERENCES t ON DELETE CASCADE)",
            "INSERT INTO t VALUES ('a')", """INSERT INTO c VALUES ('{"p": "A"}')""", "other rows of s.c",
        ),
    ],
    ids=["match full", "unvalidated key", "unvalidated check", "label", "attribute", "in the span", "domain",
         "partitioned", "replaced partition", "cascade"],
)  # fmt: skip
def test_postgres_refuses_a_wrong_result(postgres_timeline, setup, mistake, later, error) -> None:
    postgres_timeline.begin(setup, mistake, later)
    before = postgres_timeline.rows("TABLE t ORDER BY id")
    with pytest.raises(CommandFailed, match=f"(?s)nothing was undone.*{error}"):
        postgres_timeline.undo(merge=True, skip_changed=True)
    assert postgres_timeline.rows("TABLE t ORDER BY id") == before


@pytest.mark.parametrize(
    ("setup", "mistake", "later"),
    [
        (
            "CREATE DOMAIN counter int DEFAULT 0; CREATE DOMAIN email text NOT NULL DEFAULT 'none';"
            " CREATE TABLE t (id int PRIMARY KEY, n counter, e email); INSERT INTO t VALUES (1, 5, 'a'), (2, NULL, 'b')",
            "ALTER TABLE t DROP n, DROP e", "INSERT INTO t (id) VALUES (3)",
        ),
        (_PARTS, "DELETE FROM t", "CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t (id) VALUES (3)"),
        (_TYPES, "DELETE FROM t", "ALTER TYPE mood ADD VALUE 'new' BEFORE 'ok'"),
    ],
    ids=["domains", "new partition", "label"],
)  # fmt: skip
def test_postgres_ends_as_without_the_mistake(postgres_timeline, setup, mistake, later) -> None:
    postgres_timeline.begin(setup, mistake, later)
    postgres_timeline.undo()
    postgres_timeline.assert_as_without_mistake()


def test_the_objects_of_the_public_schema_return_once_it_exists(postgres_timeline) -> None:
    postgres_timeline.begin(
        "CREATE SEQUENCE public.numbers; CREATE FUNCTION public.next() RETURNS bigint LANGUAGE sql"
        " AS 'SELECT nextval(''public.numbers'')'; CREATE TABLE public.t (n bigint DEFAULT public.next());"
        " INSERT INTO public.t DEFAULT VALUES",
        "DROP SCHEMA public CASCADE",
    )
    postgres_timeline.follow(postgres_timeline.refusal())
    postgres_timeline.undo()
    assert postgres_timeline.rows("INSERT INTO public.t DEFAULT VALUES; TABLE public.t") == [("1",), ("2",)]


def test_a_sequence_passes_the_keys_even_if_the_old_state_has_it_rewound(postgres_timeline) -> None:
    postgres_timeline.begin(
        "CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t VALUES (1), (9), (2147483647)", "DELETE FROM t"
    )
    postgres_timeline.undo()
    assert postgres_timeline.rows("SELECT nextval('t_id_seq')") == [("10",)]


@pytest.mark.long
def test_mysql_finds_keys_that_have_the_same_text(mysql_timeline) -> None:
    mysql_timeline.begin(
        "CREATE TABLE t (e enum('', 'a'), s set('', 'a'), n int, PRIMARY KEY (e, s));"
        " INSERT INTO t VALUES (0, 0, 1), (0, 1, 2), (1, 0, 3), (1, 1, 4)",
        "UPDATE t SET n = 0",
    )
    assert mysql_timeline.undo(merge=True).rows == 4
    mysql_timeline.assert_as_without_mistake()


_EMOJI = "sign varchar(9) DEFAULT '👍' CHECK (sign <> '💩?'), mood enum('ok', '👍', 'é?') DEFAULT '👍', tags set('👍', 'b')"


@pytest.mark.long
@pytest.mark.parametrize(
    "mistake", ["DROP SCHEMA s", "ALTER TABLE t DROP CHECK t_chk_1, DROP sign, DROP mood, DROP tags"]
)
def test_mysql_restores_what_show_create_table_omits(mysql_timeline, mistake: str) -> None:
    timeline = mysql_timeline
    timeline.begin(
        f"CREATE TABLE t (id int PRIMARY KEY, {_EMOJI}); INSERT INTO t VALUES (1, 'Ann', 'ok', 'b')",
        mistake,
        "ALTER TABLE t COLLATE utf8mb4_bin" if "ALTER" in mistake else "",
    )
    timeline.follow(timeline.refusal())
    timeline.undo()
    timeline.run("INSERT INTO t (id, tags) VALUES (2, '👍')")
    assert timeline.rows("SELECT sign, mood, tags FROM t WHERE id = 2") == [("👍",) * 3]
    assert timeline.rows("SELECT id FROM t WHERE sign = 'ann'") == [("1",)]
    with pytest.raises(timeline.engine.ERROR, match="t_chk_1"):
        timeline.run("UPDATE t SET sign = '💩?'")
