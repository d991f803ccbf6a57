"""The command line of the additional simulations: one seed with its trace, or a range of seeds."""

import argparse
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from tests.simulation.faults import Fault


def add_fault_option(parser: argparse.ArgumentParser, faults: Sequence[tuple[Fault, float]]) -> None:
    by_name = {fault.__name__: fault for fault, _ in faults}

    def parse(name: str) -> Fault:
        if name not in by_name:
            raise argparse.ArgumentTypeError(f"choose from {', '.join(by_name)}")
        return by_name[name]

    parser.add_argument("--fault", action="append", default=[], type=parse, help="inject only these kinds")


def fault_options(faults: Sequence[Fault]) -> str:
    return "".join(f" --fault {fault.__name__}" for fault in faults)


def main(
    simulate: Callable[..., Any],
    module: str,
    description: str | None,
    faults: Sequence[tuple[Fault, float]] = (),
) -> int:
    """Run the command line, and return the exit status."""
    parser = argparse.ArgumentParser(prog=f"python -m tests.simulation.{module}", description=description)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--seed", type=int, help="replay this seed, with its trace")
    which.add_argument("--seeds", help="run these seeds, with one line each: FIRST-LAST")
    if faults:
        add_fault_option(parser, faults)
    arguments = parser.parse_args()
    if faults:
        simulate = partial(simulate, faults=arguments.fault)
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
