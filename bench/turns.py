"""Databases take turns at the same work, so that a machine that is slow for a while is slow for all."""

from collections.abc import Callable, Sequence
from statistics import median
from typing import NamedTuple, Protocol, TypeVar

from bench.processes import until_idle
from bench.rounds import spread, verdict


class Running(Protocol):
    def pids(self) -> list[int]:
        """The processes whose trees are this database."""
        ...


S = TypeVar("S", bound=Running)
T = TypeVar("T")


class Sample(NamedTuple):
    """What one database did in one round."""

    value: float
    cpu_ms: float = 0.0


def take_turns(sides: Sequence[S], rounds: int, sample: Callable[[S], T]) -> list[list[T]]:
    """The samples of each side. Each round begins with another side."""
    samples: dict[S, list[T]] = {side: [] for side in sides}
    for number in range(rounds):
        first = number % len(sides)
        for side in (*sides[first:], *sides[:first]):
            # Compaction of one database must not take processor time from another.
            until_idle([pid for each in sides for pid in each.pids()], look_s=0.2)
            samples[side].append(sample(side))
    return list(samples.values())


def compared(
    ours: Sequence[Sample],
    theirs: Sequence[Sample],
    unit: str,
    goal: float | None,
    *,
    less_is_better: bool = False,
) -> list[str]:
    """Cells of a report: the ratio, its verdict, both values, and both processor times."""
    pairs = zip(theirs, ours, strict=True) if less_is_better else zip(ours, theirs, strict=True)
    ratios = [above.value / below.value for above, below in pairs]
    values = [f"{median(each.value for each in side):,.0f} {unit}" for side in (ours, theirs)]
    cpus = [median(each.cpu_ms for each in side) for side in (ours, theirs)]
    judged = verdict(ratios, goal) if goal else ""
    return [spread(ratios), judged, *values, *(f"{cpu:.3g} ms" if cpu else "" for cpu in cpus)]
