"""The command line of the additional simulations: one seed with its trace, or a range of seeds."""

import argparse
from collections.abc import Callable
from typing import Any


def main(simulate: Callable[..., Any], module: str, description: str | None) -> int:
    """Run the command line, and return the exit status."""
    parser = argparse.ArgumentParser(prog=f"python -m tests.simulation.{module}", description=description)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--seed", type=int, help="replay this seed, with its trace")
    which.add_argument("--seeds", help="run these seeds, with one line each: FIRST-LAST")
    arguments = parser.parse_args()
    if arguments.seed is not None:
        print(simulate(arguments.seed, echo=True))
        return 0
    first, _, last = arguments.seeds.partition("-")
    failed = 0
    for seed in range(int(first), int(last or first) + 1):
        try:
            print(simulate(seed), flush=True)
        except AssertionError as error:
            failed += 1
            print(f"FAILED {error}", flush=True)
    return 1 if failed else 0
