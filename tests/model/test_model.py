"""One short seed of the model-based test, and the parts that make its failures reproducible."""

import shlex

import pytest

from tests.model.plan import STORED_STEPS, Configuration, Interrupt, Plan, Step
from tests.model.run import plan_of, run
from tests.model.shrink import shrink


@pytest.mark.timeout(600)
def test_a_short_seed_agrees_with_the_ledger(tmp_path):
    plan = plan_of(169, 5)
    failure = run(plan, tmp_path, print)
    assert failure is None, f"{failure.violation}\nTo reproduce it: {plan.command()}"


def _at_every_step(*operations: str) -> tuple[Step, ...]:
    return tuple(
        Step(name, 0, Interrupt.KILL_WORKER, at=step) for name in operations for step in STORED_STEPS[name]
    )


_RUNS = [
    _at_every_step(*(name for name in STORED_STEPS if name not in ("prepare", "reset", "follow"))),
    _at_every_step("prepare"),  # these two leave clones, which each later step would have to check
    _at_every_step("reset"),
    *((step,) for step in _at_every_step("follow")),  # a run has one secondary region
]


@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.parametrize("steps", _RUNS, ids=lambda it: it[0].operation)
def test_a_stored_operation_completes_after_its_worker_is_killed_at_any_step(tmp_path, steps):
    plan = Plan(Configuration.parse("postgres"), steps)
    failure = run(plan, tmp_path, print)
    assert failure is None, f"{failure.violation}\nTo reproduce it: {plan.command()}"


@pytest.mark.long
@pytest.mark.parametrize("configuration", ["postgres", "mysql,encrypted"])
def test_a_copy_that_is_put_back_has_only_its_own_rows(tmp_path, configuration):
    plan = Plan(Configuration.parse(configuration), (Step("roll-back"),))
    failure = run(plan, tmp_path, print)
    assert failure is None, f"{failure.violation}\nTo reproduce it: {plan.command()}"


def test_the_printed_command_names_the_same_plan():
    for plan in (plan_of(seed, 20) for seed in range(20)):
        *_, configuration, _, steps = shlex.split(plan.command())
        assert Plan(Configuration.parse(configuration), tuple(map(Step.parse, steps.split()))) == plan


def test_shrinking_leaves_only_what_the_failure_needs():
    steps = "write clone:3 switchover:1/ctrl-c@1 kill write:2/kill-all@0.5 snapshot restore delete"
    plan = Plan(Configuration.parse("postgres,gateway,reader"), tuple(map(Step.parse, steps.split())))

    def fails(candidate):
        later = iter(step.operation for step in candidate.steps)
        return all(name in later for name in ("switchover", "write", "restore"))

    *_, shortest = shrink(plan, fails)
    assert shortest.command().endswith("--configuration postgres --replay 'switchover:1 write:2 restore:0'")
