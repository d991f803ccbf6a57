"""The model-based test: random sequences of real commands, compared with a ledger of what must be there."""

import argparse
import itertools
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from cluster.engine import EngineName
from tests.model.operations import OPERATIONS
from tests.model.plan import Configuration, Plan, Step
from tests.model.run import Failure, history_plan_of, plan_of, run_in
from tests.model.shrink import shrink
from tests.model.timed_operations import HISTORY_WEIGHTS
from tests.model.world import World


def main() -> int:
    options = _parser().parse_args()
    with closing(_Runner(verbose=options.verbose, reports=True)) as runner:
        passed = _run_seeds(runner, options) if options.replay is None else _replay(runner, options)
    if runner.counts:
        print("checked: " + ", ".join(f"{name} {count}" for name, count in runner.counts.items()))
    return int(not passed)


def _replay(runner: "_Runner", options: argparse.Namespace) -> bool:
    steps = tuple(map(Step.parse, options.replay.split()))
    known = [it for it in OPERATIONS if (it in HISTORY_WEIGHTS) == options.configuration.history]
    if unknown := {step.operation for step in steps} - set(known):
        sys.exit(f"unknown operations {sorted(unknown)}; this configuration has {', '.join(known)}")
    return _passes(runner, Plan(options.configuration, steps), options)


def _run_seeds(runner: "_Runner", options: argparse.Namespace) -> bool:
    began, seeds, failed, counts = time.monotonic(), 0, [], Counter[str]()
    for seed in options.seeds or itertools.count(options.seed):
        plan = _plan_of(seed, options)
        print(f"{time.strftime('%X')} seed {seed}: {plan.command()}", flush=True)
        seeds += 1
        failed += [] if _passes(runner, plan, options) else [seed]
        counts.update(step.operation for step in plan.steps)
        if not options.seeds and time.monotonic() - began > 60 * options.minutes:
            break
    print("steps drawn: " + ", ".join(f"{name} {count}" for name, count in counts.most_common()))
    print(f"{seeds} seeds, {len(failed)} failed {failed}, {time.monotonic() - began:.0f} s")
    return not failed


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.model", description=__doc__)
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="the first; default: random"
    )
    parser.add_argument("--minutes", type=float, default=0, help="start further seeds for so long")
    parser.add_argument("--seeds", type=_seed_range, metavar="FIRST-LAST", help="run exactly these seeds")
    parser.add_argument("--steps", type=int, help="of each seed; default: 14, or 4 with --history")
    parser.add_argument(
        "--history", action="store_true", help="only times and ways back, while clients commit"
    )
    parser.add_argument("--engine", type=EngineName, help="with --history; default: the seed chooses")
    parser.add_argument("--machines", action="store_true", help="--history on three machines, as root")
    parser.add_argument("--replay", metavar="STEPS", help="run these steps, as a failure prints them")
    parser.add_argument(
        "--configuration", type=Configuration.parse, default="postgres", help="with --replay: mysql,gateway"
    )
    parser.add_argument(
        "--shrink-minutes", type=float, default=10, help="shorten a failure for so long; default: %(default)s"
    )
    parser.add_argument("--verbose", action="store_true", help="print each command")
    return parser


def _seed_range(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def _plan_of(seed: int, options: argparse.Namespace) -> Plan:
    if not (options.history or options.machines):
        return plan_of(seed, options.steps or 14, upgrades=True)
    plan = history_plan_of(seed, options.steps or 4, options.engine)
    if options.machines:
        return replace(plan, configuration=replace(plan.configuration, machines=True, single=False))
    return plan


class _Runner:
    """Runs plans. Those of the history profile share a deployment until the configuration changes, or one fails."""

    def __init__(self, *, verbose: bool = False, reports: bool = False) -> None:
        """`reports`: print a failure, and leave its data directories and logs."""
        self._verbose = verbose
        self._reports = reports
        self._world: World | None = None
        self._lines: list[str] = []
        self.counts = Counter[str]()
        """What the history profile has checked."""

    def run(self, plan: Plan) -> Failure | None:
        if self._world and not (
            plan.configuration.history and self._world.configuration == plan.configuration
        ):
            self.close()
        if self._world is None:
            folder = Path(tempfile.mkdtemp(prefix="sixfold-model-"))
            folder.chmod(0o755)  # the engine runs as another user
            self._world, self._lines = World(folder, plan.configuration, self._log), []
        failure = run_in(self._world, plan)
        self.counts.update(self._world.timed.counts if self._world.timed else {})
        if failure and self._reports:
            lines = [] if self._verbose else self._lines
            print(*lines, f"FAILED: {failure.violation}", f"The logs are in {self._world.folder}.", sep="\n")
        if failure:
            self.close(keep=self._reports)
        return failure

    def close(self, *, keep: bool = False) -> None:
        if world := self._world:
            self._world = None
            world.close()
            if not keep:
                shutil.rmtree(world.folder, ignore_errors=True)

    def _log(self, line: str) -> None:
        self._lines.append(f"{time.strftime('%X')} {line}")
        if self._verbose:
            print(self._lines[-1], flush=True)


def _passes(runner: _Runner, plan: Plan, options: argparse.Namespace) -> bool:
    failure = runner.run(plan)
    if failure is None:
        return True
    plan, deadline = (
        replace(plan, steps=plan.steps[: failure.steps]),
        time.monotonic() + 60 * options.shrink_minutes,
    )

    def fails_alike(candidate: Plan) -> bool:
        with closing(_Runner()) as own:
            again = own.run(candidate) if time.monotonic() < deadline else None
        return again is not None and again.violation.kind == failure.violation.kind

    for shorter in shrink(plan, fails_alike):
        plan = shorter
        print(f"still fails with {len(plan.steps)} steps", flush=True)
    print(f"To reproduce it: {plan.command()}", flush=True)
    return False


if __name__ == "__main__":
    sys.exit(main())
