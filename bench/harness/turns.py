"""Databases take turns at the same workload, so that a change in the machine's speed affects all of them."""

import random
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Protocol, TypeVar

from bench.harness.processes import until_idle

SETTLE_S_MAX: Final = 15.0


class RunningDatabase(Protocol):
    """A database whose processes can be measured."""

    def pids(self) -> list[int]:
        """Return the roots of this database's process trees."""
        ...


S = TypeVar("S", bound=RunningDatabase)
T = TypeVar("T")


def order(sides: int, rounds: int) -> Iterator[int]:
    """Return the index of the side that has each turn. Each round begins with another side."""
    return ((first + step) % sides for first in range(rounds) for step in range(sides))


def take_turns(sides: Sequence[S], rounds: int, sample: Callable[[S], T]) -> list[list[T]]:
    """Sample the sides in turn, and return the samples of each."""
    samples: list[list[T]] = [[] for _ in sides]
    for at in order(len(sides), rounds):
        # Compaction of one database must not take CPU time from another.
        until_idle([pid for each in sides for pid in each.pids()], SETTLE_S_MAX, sample_s=0.2)
        samples[at].append(sample(sides[at]))
    return samples


def stratified_delays(rounds: int, longest_s: float) -> list[float]:
    """Return one random delay from each of `rounds` equal parts of the interval, in random order.

    Recovery time depends on the age of the last checkpoint, and a few independent delays often miss half of a cycle.
    """
    return [(part + random.random()) * longest_s / rounds for part in random.sample(range(rounds), rounds)]
