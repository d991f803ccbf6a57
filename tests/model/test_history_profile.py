"""Short runs of the history profile, and the rules by which it judges a state."""

import pytest

from cluster.engine import EngineName
from tests.harness.hosts import needs_root
from tests.model.commits import Commit, CommitLedger
from tests.model.plan import Configuration, Plan, Step
from tests.model.printed import times_in, way_back_in
from tests.model.run import run

_SHORT = "backup-busy tiny-budget:2 way-back:2 sql-at:2 restore-at reset-busy/kill-control-plane@0.05"


def _check(folder, configuration: str, steps: str) -> None:
    plan = Plan(Configuration.parse(f"{configuration},history"), tuple(map(Step.parse, steps.split())))
    failure = run(plan, folder, print)
    assert failure is None, f"{failure.violation}\nTo reproduce it: {plan.command()}"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("engine", list(EngineName))
def test_times_and_ways_back_have_every_acknowledged_commit(tmp_path, engine):
    _check(tmp_path, f"{engine},single", _SHORT)


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", list(EngineName))
@pytest.mark.parametrize("steps", ["cut", "upgrade-busy"])
def test_the_slow_operations_agree_with_the_ledger(tmp_path, engine, steps):
    _check(tmp_path, engine, steps)


@pytest.mark.nightly
@pytest.mark.timeout(900)
@needs_root
def test_three_machines_agree_with_the_ledger(tmp_path):
    _check(tmp_path, "postgres,machines", _SHORT)


def _allows(ledger: CommitLedger, time_s: float, *rows: int) -> bool:
    return any(each.allows(frozenset(rows)) for each in ledger.at(time_s))


def test_only_a_commit_that_is_under_way_or_unanswered_may_be_missing():
    ledger = CommitLedger(frozenset(), 0)
    ledger.current.commits += [Commit(1, 1, 2), Commit(2, 3), Commit(3, 4, 6), Commit(4, 7, 8)]
    assert _allows(ledger, 5, 1) and _allows(ledger, 5, 1, 2, 3)
    assert not _allows(ledger, 5, 2, 3) and not _allows(ledger, 5, 1, 3, 4)


def test_a_commit_during_a_switch_belongs_to_the_way_back_unless_the_new_volume_has_it():
    ledger = CommitLedger(frozenset(), 0)
    ledger.current.commits += [Commit(1, 1, 2), Commit(2, 3, 4), Commit(3, 11, 12), Commit(4, 15, 16)]
    left = ledger.switch(frozenset({1, 4}), began_s=10, ended_s=20)
    assert left.at().least == {1, 2, 3}
    assert _allows(ledger, 13, 1, 2, 3) and _allows(ledger, 13, 1)
    assert not _allows(ledger, 10.5, 1) and not _allows(ledger, 17, 1, 2, 3)


def test_commands_and_times_are_copied_from_messages():
    printed = "See `sixfold status`.\nTo undo it, run `sixfold backtrack --cluster a '2027-01-05 10:00:00.5+01:00'`."
    assert way_back_in(printed) == ["backtrack", "--cluster", "a", "2027-01-05 10:00:00.5+01:00"]
    message = "it is 1970-01-01 00:00:02.5 UTC; `sixfold clone NEW --at TIME` reaches 1970-01-01T00:00:01Z"
    assert [each[1:] for each in times_in(message)] == [(2.5, False), (1, True)]
