"""The model-based test: random sequences of real commands, compared with a ledger of what must be there."""

import argparse
import itertools
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path

from tests.model.operations import OPERATIONS
from tests.model.plan import Configuration, Plan, Step
from tests.model.run import Failure, plan_of, run
from tests.model.shrink import shrink


def main() -> int:
    options = _parser().parse_args()
    if options.replay is not None:
        steps = tuple(map(Step.parse, options.replay.split()))
        if unknown := {step.operation for step in steps} - OPERATIONS.keys():
            sys.exit(f"unknown operations {sorted(unknown)}; there are {', '.join(OPERATIONS)}")
        return int(not _passes(Plan(options.configuration, steps), options))
    began, seeds, failed, counts = time.monotonic(), 0, 0, Counter[str]()
    for seed in itertools.count(options.seed):
        plan = plan_of(seed, options.steps, upgrades=True)
        print(f"seed {seed}: {plan.command()}", flush=True)
        seeds, failed = seeds + 1, failed + (not _passes(plan, options))
        counts.update(step.operation for step in plan.steps)
        if time.monotonic() - began > 60 * options.minutes:
            break
    print("steps drawn: " + ", ".join(f"{name} {count}" for name, count in counts.most_common()))
    print(f"{seeds} seeds, {failed} failed, {time.monotonic() - began:.0f} s")
    return int(bool(failed))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.model", description=__doc__)
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="the first; default: random"
    )
    parser.add_argument("--minutes", type=float, default=0, help="start further seeds for so long")
    parser.add_argument("--steps", type=int, default=14, help="of each seed; default: %(default)s")
    parser.add_argument("--replay", metavar="STEPS", help="run these steps, as a failure prints them")
    parser.add_argument(
        "--configuration", type=Configuration.parse, default="postgres", help="with --replay: mysql,gateway"
    )
    parser.add_argument(
        "--shrink-minutes", type=float, default=10, help="shorten a failure for so long; default: %(default)s"
    )
    parser.add_argument("--verbose", action="store_true", help="print each command")
    return parser


def _passes(plan: Plan, options: argparse.Namespace) -> bool:
    failure = _run_once(plan, verbose=options.verbose, keep=True)
    if failure is None:
        return True
    plan, deadline = (
        replace(plan, steps=plan.steps[: failure.steps]),
        time.monotonic() + 60 * options.shrink_minutes,
    )

    def fails_alike(candidate: Plan) -> bool:
        again = _run_once(candidate) if time.monotonic() < deadline else None
        return again is not None and again.violation.kind == failure.violation.kind

    for shorter in shrink(plan, fails_alike):
        plan = shorter
        print(f"still fails with {len(plan.steps)} steps", flush=True)
    print(f"To reproduce it: {plan.command()}", flush=True)
    return False


def _run_once(plan: Plan, *, verbose: bool = False, keep: bool = False) -> Failure | None:
    """`keep`: report a failure, and leave its data directories and logs."""
    folder, lines = Path(tempfile.mkdtemp(prefix="sixfold-model-")), []
    folder.chmod(0o755)  # the engine runs as another user

    def log(line: str) -> None:
        lines.append(f"{time.strftime('%X')} {line}")
        if verbose:
            print(lines[-1], flush=True)

    failure = run(plan, folder, log)
    if failure and keep:
        print(
            *([] if verbose else lines),
            f"FAILED: {failure.violation}",
            f"The logs are in {folder}.",
            sep="\n",
        )
    else:
        shutil.rmtree(folder, ignore_errors=True)
    return failure


if __name__ == "__main__":
    sys.exit(main())
