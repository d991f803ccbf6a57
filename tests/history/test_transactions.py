"""`when`, `diff` and `undo` of single transactions, on copies of a plain server's files."""

import json
import shlex
from contextlib import ExitStack, closing

import pytest

from cluster.engine import EngineName
from operations.history.bisection import Commit
from operations.history.search import commit_time
from sixfold.testing.drivers import DRIVERS, rows
from tests.harness.busy_histories import Ending, Work, begin, check_undo, execute, succeed
from tests.harness.plain_past import PlainPast
from tests.harness.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

SEEDS = (7,)

_QUESTION = "SELECT count(*) FROM numbers WHERE id = 1"
_MISTAKE = "DELETE FROM numbers WHERE id = 1"
_only_postgres = pytest.mark.parametrize("server", ["postgres"], indirect=True)


@pytest.fixture
def past(server: PlainPast) -> PlainPast:
    execute(server.session, "CREATE TABLE numbers (id int PRIMARY KEY, n text)", _insert(1), _insert(2))
    server.record()
    return server


def _insert(id: int) -> str:
    return f"INSERT INTO numbers VALUES ({id}, '')"


def _flush(past: PlainPast, *statements: str) -> None:
    with ExitStack() as stack:
        sessions = [stack.enter_context(closing(DRIVERS[past.name].connect(past.url))) for _ in statements]
        pairs = zip(sessions, statements, strict=True)
        past.commit_together([Ending(it, begin(past.name, it, Work([each]))) for it, each in pairs])


def _when(past: PlainPast, question: str = _QUESTION) -> dict:
    return json.loads(succeed(past, "when", question, "--json"))


def _printed_undo(printed: str) -> list[str]:
    return [*shlex.split(printed.splitlines()[3].removeprefix("To reverse the change: sixfold ")), "--apply"]


def _ids(past: PlainPast) -> list[int]:
    return [id for (id,) in rows(past.session, "SELECT id FROM numbers ORDER BY id")]


def _changed_rows(past: PlainPast, *transactions: dict) -> tuple[int, ...]:
    words = [word for each in transactions for word in ("--transaction", each["id"])]
    tables = json.loads(succeed(past, "diff", *words, "--json"))["tables"]
    return tuple(sum(each[kind] for each in tables) for kind in ("inserted", "updated", "deleted"))


def test_undo_equals_a_server_without_the_mistake(server: PlainPast, history_seed: int, request) -> None:
    plain = request.getfixturevalue(server.name.value).session
    assert check_undo(server, plain, history_seed)


@_only_postgres
def test_neighbours_are_printed_and_their_ids_work(past: PlainPast) -> None:
    _flush(past, _insert(3))
    _flush(past, _insert(4), _MISTAKE, _insert(5))
    _flush(past, "UPDATE numbers SET n = 'x' WHERE id IN (2, 3)")
    found = _when(past)
    assert found["transactions"] == {"committed": 3, "is_exact": True}
    assert (found["old"]["rows"], found["new"]["rows"]) == ([["1"]], [["0"]])
    assert _changed_rows(past, found["transaction"]) == (0, 0, 1)
    assert _changed_rows(past, found["before"][-1]) == (1, 0, 0)
    assert _changed_rows(past, *found["after"], found["transaction"]) == (len(found["after"]) - 1, 2, 1)

    printed = succeed(past, "when", _QUESTION)
    listed = [line.split()[-1] for line in printed.splitlines()[5:]]
    assert listed == [each["id"] for each in (*found["before"], found["transaction"], *found["after"])]
    assert "The span has 1 transaction." in succeed(past, *_printed_undo(printed))
    assert _ids(past) == [1, 2, 3, 4, 5]


def test_a_large_transaction_is_found_among_others(past: PlainPast) -> None:
    """It is larger than the part of the log that is read without a position."""
    if past.name is EngineName.POSTGRES:
        execute(past.session, "ALTER TABLE numbers ALTER n SET STORAGE EXTERNAL")
    execute(past.session, "INSERT INTO numbers VALUES " + ", ".join(f"({n}, '')" for n in range(10, 400)))
    past.record()
    _flush(
        past,
        _insert(3),
        "UPDATE numbers SET n = repeat('x', 50000) WHERE id BETWEEN 10 AND 398",
        _insert(900),
    )
    found = _when(past, "SELECT length(n) FROM numbers WHERE id = 10")
    assert _changed_rows(past, found["transaction"]) == (0, 389, 0)


@_only_postgres
def test_a_change_between_two_chosen_transactions_is_a_conflict(past: PlainPast) -> None:
    for value in "ab":
        _flush(past, f"UPDATE numbers SET n = '{value}' WHERE id = 2")
    _flush(past, _MISTAKE)
    found = _when(past)
    ids = ("--transaction", found["before"][-2]["id"], "--transaction", found["transaction"]["id"])
    refusal = past.run("undo", *ids, "--merge", "--apply").stderr
    assert "between the chosen ones" in refusal
    assert "restore-table" in refusal.splitlines()[-1] and refusal.endswith("--as numbers_old")
    assert _ids(past) == [2]
    succeed(past, "undo", *ids, "--transaction", found["before"][-1]["id"], "--apply")
    assert rows(past.session, "SELECT * FROM numbers ORDER BY id") == [(1, ""), (2, "")]


@_only_postgres
@pytest.mark.parametrize("obstacle", ["did not stop between", "have the same time"])
def test_a_flush_that_cannot_be_cut_is_not_undone(past: PlainPast, obstacle: str) -> None:
    _flush(past, _insert(3), _MISTAKE)
    id = _when(past)["transaction"]["id"]
    if "did not stop" in obstacle:
        past.cuts_logs = False
    else:
        last = max(past.commits)
        past.commits[Commit(last.lsn + 1, last.time_us)] = past.commits[last]
    assert obstacle in past.run("undo", "--transaction", id, "--apply").stderr
    result = past.run("when", _QUESTION)
    assert obstacle in result.stderr
    assert "has 2 transactions" in past.run(*_printed_undo(result.stdout)).stderr
    assert _ids(past) == [2, 3]


@_only_postgres
@pytest.mark.parametrize("shift_us", [-10_000_000, 10_000_000])
def test_the_volumes_clock_may_differ_from_the_engines(past: PlainPast, shift_us: int) -> None:
    past.commits = {it._replace(time_us=it.time_us - 60_000_000): at for it, at in past.commits.items()}
    _flush(past, _insert(3), _MISTAKE, _insert(4))
    past.commits = {it._replace(time_us=it.time_us + shift_us): at for it, at in past.commits.items()}
    succeed(past, *_printed_undo(succeed(past, "when", _QUESTION)))
    assert _ids(past) == [1, 2, 3, 4]


@_only_postgres
def test_a_prepared_transaction_does_not_block_the_clones(past: PlainPast) -> None:
    statement = begin(past.name, past.session, Work(["TRUNCATE numbers"]), prepared_as="locks")
    past.commit_together([Ending(other := DRIVERS[past.name].connect(past.url), statement)])
    other.close()
    succeed(past, *_printed_undo(succeed(past, "when", _QUESTION)))
    assert _ids(past) == [1, 2]


@_only_postgres
def test_a_mistake_in_several_steps_is_reported(past: PlainPast) -> None:
    _flush(past, _MISTAKE)
    _flush(past, "DELETE FROM numbers")
    since = ("--since", commit_time(min(past.commits).time_us))
    assert "the answer was still 2" in past.run("when", "SELECT count(*) FROM numbers", *since).stderr
    assert past.run("when", _QUESTION, *since).stderr == ""


def test_each_neighbour_has_its_tables_and_counts(past: PlainPast) -> None:
    _flush(past, "INSERT INTO numbers VALUES (3, NULL), (4, repeat(md5('a'), 999)), (5, '')")
    work = ["UPDATE numbers SET n = 'x' WHERE id > 3", "SAVEPOINT a", "DELETE FROM numbers WHERE id = 2"]
    work += ["ROLLBACK TO a", "SAVEPOINT b", _MISTAKE]
    with closing(DRIVERS[past.name].connect(past.url)) as client:
        past.commit_together([Ending(client, begin(past.name, client, Work(work)))])
    execute(past.session, "CREATE INDEX by_id ON numbers (id)")
    past.record()
    found, table = _when(past), "public.numbers" if past.name is EngineName.POSTGRES else "main.numbers"
    assert found["transaction"]["tables"] == {table: {"inserted": 0, "updated": 2, "deleted": 1}}
    assert [each["summary"] for each in (found["before"][-1], *found["after"])] == [
        f"{table}: 3 inserted",
        "definitions",
    ]
    assert f"{table}: 2 updated, 1 deleted" in succeed(past, "when", _QUESTION)


@_only_postgres
@pytest.mark.parametrize("shares_flush", [False, True])
def test_a_count_finds_a_deletion_between_inserts(past: PlainPast, shares_flush: bool) -> None:
    _flush(past, "INSERT INTO numbers VALUES " + ", ".join(f"({n}, '')" for n in range(10, 30)))
    statements = [_insert(3), "DELETE FROM numbers WHERE id BETWEEN 10 AND 19", _insert(4)]
    for group in [statements] if shares_flush else [[each] for each in statements]:
        _flush(past, *group)
    _flush(past, _insert(5))
    found = _when(past, "SELECT count(*) FROM numbers")
    assert found["transaction"]["summary"].endswith("numbers: 10 deleted")
    assert [each["new"]["rows"] for each in found["steps"]] == [[["22"]], found["new"]["rows"], [["15"]]]
    assert _when(past, "SELECT sum(1) FROM numbers")["transaction"]["summary"].endswith("1 inserted")


@_only_postgres
@pytest.mark.parametrize("is_first", [True, False])
def test_no_commit_is_blamed_for_a_sequence(past: PlainPast, is_first: bool) -> None:
    """Another client commits in the flush that makes `setval` durable, after it or before it."""
    execute(
        past.session, "CREATE SEQUENCE invoices START 5000 OWNED BY numbers.id", "SELECT nextval('invoices')"
    )
    execute(past.session, _insert(3))
    past.record()
    with closing(DRIVERS[past.name].connect(past.url)) as client:
        steps = [(client, "SELECT setval('invoices', 1)"), (past.session, _insert(4))]
        execute(client, "BEGIN")
        for session, statement in steps if is_first else reversed(steps):
            execute(session, statement)
        flushed = "SELECT pg_current_wal_flush_lsn() >= %s"
        [(end,)] = rows(client, "SELECT pg_switch_wal()::text")
        wait_until(lambda: client.execute(flushed, [end]).fetchone()[0])
        past.record()
        execute(client, "COMMIT")
    past.record()
    question = "SELECT last_value < 5000 FROM invoices"
    found = _when(past, question)
    assert (found["transaction"], found["between_commits"]) == (None, True)
    assert [each["summary"] for each in found["after"]] == [
        *["public.numbers: 1 inserted"] * is_first,
        "sequence public.invoices",
    ]
    assert "sixfold undo" not in succeed(past, "when", question)


@_only_postgres
def test_wrong_ids_and_options_are_refused(past: PlainPast) -> None:
    _flush(past, _MISTAKE)
    name, time = _when(past)["transaction"]["id"].split("@")
    for id in (f"1{name}@{time}", f"{name}@2999{time[4:]}"):
        assert "found no transaction" in past.run("undo", "--transaction", id, "--apply").stderr
    for id in (name, f"{name}@2026-13-01T00:00:00.000000Z", f"'@{time}"):
        assert "is not the ID" in past.run("diff", "--transaction", id).stderr
    for words in (
        ("undo",),
        ("undo", "--at", "now"),
        ("diff", "--transaction", f"{name}@{time}", "--to", "now"),
    ):
        assert past.run(*words).returncode == 2
    assert _ids(past) == [2]
