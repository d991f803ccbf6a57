"""Runs the main simulation: `--seed N` replays one seed with its trace, and `--forever` runs new seeds until
stopped.
"""

import argparse
import multiprocessing
import os
import random
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from itertools import islice
from typing import Final

from tests.simulation.command_line import add_fault_option
from tests.simulation.faults import FAULTS, Fault
from tests.simulation.simulation import SECONDS, result_line
from tests.simulation.world import has_many_groups

_SEEDS_A_PROCESS: Final = 20
_AHEAD: Final = 8


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--seed", type=int, help="replay this seed, with its trace")
    which.add_argument("--seeds", metavar="FIRST-LAST", help="run these seeds, with one line each")
    which.add_argument("--forever", action="store_true", help="run new seeds until stopped")
    parser.add_argument(
        "--seconds", type=float, default=SECONDS, help="the duration of the faults, in virtual time"
    )
    parser.add_argument("--many-groups", action="store_true", help="skip the seeds without many groups")
    add_fault_option(parser, FAULTS)
    parser.add_argument("--quiet", action="store_true", help="no trace")
    found = parser.parse_args()
    if found.seed is not None:
        return _one(found.seed, found.seconds, found.fault, echo=not found.quiet)
    first, last = (int(part) for part in found.seeds.split("-")) if found.seeds else (0, 0)
    seeds = _new_seeds() if found.forever else iter(range(first, last + 1))
    return _many(filter(has_many_groups, seeds) if found.many_groups else seeds, found.seconds, found.fault)


def _new_seeds() -> Iterator[int]:
    while True:
        yield random.SystemRandom().randrange(2**32)


def _many(seeds: Iterator[int], seconds: float, faults: Sequence[Fault]) -> int:
    """Run seeds on every core.

    Each worker runs only a few, because the greenlets of killed writers leak memory.
    """
    started = time.perf_counter()
    failed = count = 0
    context = multiprocessing.get_context("spawn")
    pool = ProcessPoolExecutor(os.cpu_count(), mp_context=context, max_tasks_per_child=_SEEDS_A_PROCESS)
    with pool:
        waiting = {pool.submit(result_line, seed, seconds, faults) for seed in islice(seeds, _AHEAD)}
        while waiting:
            done, waiting = wait(waiting, return_when=FIRST_COMPLETED)
            for line in (task.result() for task in done):
                count += 1
                failed += line.startswith("FAILED")
                print(line, flush=True)
            waiting |= {pool.submit(result_line, seed, seconds, faults) for seed in islice(seeds, len(done))}
    print(f"{count} seeds, {failed} failed, {time.perf_counter() - started:.0f} s")
    return 1 if failed else 0


def _one(seed: int, seconds: float, faults: Sequence[Fault], *, echo: bool) -> int:
    line = result_line(seed, seconds, faults, echo)
    print(line, flush=True)
    return int(line.startswith("FAILED"))


if __name__ == "__main__":
    sys.exit(main())
