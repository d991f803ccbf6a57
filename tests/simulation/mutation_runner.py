"""The mutation test runner: patches each injected bug into the real code, and runs seeds until one fails.

A bug is caught if a seed fails with it and passes without it. A patch that does not fit the code is an error.
So is a run with an AttributeError, TypeError or NameError, because no checker has detected anything then. The
seed that caught the bug last time runs first.
"""

import argparse
import json
import multiprocessing
import os
import re
import signal
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import cache, partial
from pathlib import Path
from typing import Final, Literal, NamedTuple

from tests.simulation.patches import Bug, StalePatch, applied
from tests.simulation.world import World

Simulate = Callable[[int], object]

CAUGHT_BY: Final = Path(__file__).with_name("caught_by.json")
"""By bug: the seed that caught it last time."""

_SEEDS_MAX: Final = 400
_LOOK_S: Final = 0.25
_SEED_S_MAX: Final = 150
"""CPU time; a correct run takes up to two minutes on slow cores. A bug may also show as a simulation that makes no progress."""

_CRASH: Final = re.compile(r"\b(Attribute|Type|Name|UnboundLocal|Import|ModuleNotFound)Error\b.*")


class Verdict(NamedTuple):
    """The result of the search for one bug."""

    kind: Literal["caught", "NOT CAUGHT", "ERROR"]
    reason: str
    seed: int = 0


class _Interrupted(SystemExit):
    """An error that no code catches, and that stops an event loop from within any task."""


def _run(simulate: Simulate, seed: int) -> Verdict | None:
    """Run one seed. Returns None if it passes."""
    World.newest = None
    deadline_s = time.process_time() + _SEED_S_MAX

    def on_timer(number: int, frame: object) -> None:
        if _crash_behind(None) or time.process_time() > deadline_s:
            # The timer repeats, because Python drops an error that is raised in a finalizer.
            raise _Interrupted(f"seed {seed}: no progress for {_SEED_S_MAX} s")

    signal.signal(signal.SIGVTALRM, on_timer)
    signal.setitimer(signal.ITIMER_VIRTUAL, _LOOK_S, _LOOK_S)
    try:
        try:
            simulate(seed)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    except (Exception, _Interrupted) as error:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        if crash := _crash_behind(error):
            return Verdict("ERROR", f"seed {seed}: {crash[0]}", seed)
        return Verdict("caught", str(error), seed)
    return None


def _crash_behind(error: BaseException | None) -> re.Match[str] | None:
    """Search the error, its causes, and the errors that services have survived.

    A checker may see only their effect.
    """
    texts = World.newest.unexpected_errors() if World.newest is not None else []
    while error is not None:
        texts.append(repr(error))
        error = error.__cause__ or error.__context__
    return _CRASH.search("\n".join(texts))


def _first_failure(simulate: Simulate, seeds: Sequence[int]) -> Verdict | None:
    """Run the seeds in parallel in forks of this process, which have its patches and need no imports."""
    with ProcessPoolExecutor(len(seeds), mp_context=multiprocessing.get_context("fork")) as pool:
        return next(filter(None, pool.map(partial(_run, simulate), seeds)), None)


@cache
def _failure_without_a_bug(simulate: Simulate, seed: int) -> Verdict | None:
    return _first_failure(simulate, [seed])


def evaluate(bug: Bug, simulate: Simulate, seeds_max: int, first_seed: int = 1) -> Verdict:
    others = [seed for seed in range(1, seeds_max + 1) if seed != first_seed]
    cores = len(os.sched_getaffinity(0))
    rounds = [[first_seed], *(others[at : at + cores] for at in range(0, len(others), cores))]
    try:
        with applied(bug):
            found = next(filter(None, (_first_failure(simulate, seeds) for seeds in rounds)), None)
    except StalePatch as error:
        return Verdict("ERROR", f"its patch does not fit: {error}")
    if found is None:
        return Verdict("NOT CAUGHT", f"in {seeds_max} seeds")
    if found.kind == "caught" and _failure_without_a_bug(simulate, found.seed):
        return Verdict("ERROR", f"seed {found.seed} fails without the bug, too", found.seed)
    return found


def run_all_bugs(all_bugs: Mapping[Bug, Simulate], program: str) -> int:
    """Run the command line for these bugs, each with its simulation. Returns its exit status."""
    by_name = {bug.__name__: bug for bug in all_bugs}
    parser = argparse.ArgumentParser(prog=program, description=__doc__)
    parser.add_argument("--only", nargs="+", choices=by_name, metavar="NAME", help="these bugs")
    parser.add_argument(
        "--seeds", type=int, default=_SEEDS_MAX, help="the most seeds to try (default %(default)s)"
    )
    parser.add_argument("--remember", action="store_true", help=f"write the seeds to {CAUGHT_BY.name}")
    arguments = parser.parse_args()
    counts = Counter[str]()
    for name in arguments.only or by_name:
        started, bug = time.monotonic(), by_name[name]
        kind, reason, seed = evaluate(bug, all_bugs[bug], arguments.seeds, remembered().get(name, 1))
        counts[kind] += 1
        print(
            f"{name:42} {kind}, {time.monotonic() - started:.0f} s: {' '.join(reason.split())[:130]}",
            flush=True,
        )
        if kind == "caught" and arguments.remember:
            CAUGHT_BY.write_text(json.dumps(remembered() | {name: seed}, indent=2, sort_keys=True) + "\n")
    print(
        f"{counts.total()} bugs: {counts['caught']} caught, {counts['NOT CAUGHT']} not caught, {counts['ERROR']} errors"
    )
    return int(counts["caught"] < counts.total())


def remembered() -> dict[str, int]:
    return json.loads(CAUGHT_BY.read_text())
