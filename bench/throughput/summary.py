"""The figures by which a run under sustained load is judged. Pure."""

from collections.abc import Callable, Iterator, Sequence
from statistics import mean
from typing import Final

from bench.harness.processes import ProcessClass
from bench.harness.rounds import spread
from bench.harness.sample import INTERVAL_S, Interval, Sample

WARM_UP_S: Final = 20
WINDOW_S: Final = 300
LONG_S: Final = 2 * WINDOW_S
"""A run of this length has a first and a last window to compare."""


def rows(sides: Sequence[Sequence[Sample]], theirs: Sequence[Sample]) -> Iterator[tuple[str, ...]]:
    """Yield a title and a cell for each side, for each figure that the run can give. `theirs` are the peer's rounds."""

    def cell(figure: _Figure, digits: int, rounds: Sequence[Sample]) -> str:
        values = [value for pair in zip(rounds, theirs, strict=True) if (value := figure(*pair)) is not None]
        return spread(values, digits) if values else ""

    for title, digits, figure in _FIGURES:
        if any(cells := [cell(figure, digits, rounds) for rounds in sides]):
            yield (title, *cells)


def _worst_interval(sample: Sample, peer: Sample) -> float | None:
    return min((each.tps / peer.value for each in sample.intervals if each.end_s > WARM_UP_S), default=None)


def _storage_to_engine(sample: Sample, _peer: Sample) -> float | None:
    kinds = ProcessClass.WRITER_INSTANCE, ProcessClass.READER_INSTANCE, ProcessClass.STORAGE_NODES
    engine_us = sample.cpu_us.get(ProcessClass.WRITER_ENGINE)
    if not engine_us or not sample.cpu_us.get(ProcessClass.STORAGE_NODES):
        return None
    return sum(sample.cpu_us.get(kind, 0.0) for kind in kinds) / engine_us


def _windows(sample: Sample) -> tuple[Sequence[Interval], Sequence[Interval]]:
    """Return the intervals of the first and the last window; none unless the run is long."""
    count, intervals = WINDOW_S // INTERVAL_S, sample.intervals
    # A load generator may exit before it reports its last interval.
    return (intervals[:count], intervals[-count:]) if len(intervals) >= 2 * count - 1 else ((), ())


def _first_to_peer(sample: Sample, peer: Sample) -> float | None:
    first, _ = _windows(sample)
    return mean(each.tps for each in first) / peer.value if first else None


def _last_to_first(sample: Sample, _peer: Sample) -> float | None:
    first, last = (sum(each.tps for each in window) for window in _windows(sample))
    return last / first if first else None


def _mean_backlog(intervals: Sequence[Interval]) -> float | None:
    known = [each.backlog for each in intervals if each.backlog is not None]
    return mean(known) if known else None


_Figure = Callable[[Sample, Sample], float | None]
"""Takes a side's sample, and the peer's of the same round."""

_FIGURES: Final[Sequence[tuple[str, int, _Figure]]] = (
    (f"worst {INTERVAL_S} s after the first {WARM_UP_S}, ratio to the peer's mean", 2, _worst_interval),
    ("CPU of instances and storage nodes, ratio to the writer's engine", 2, _storage_to_engine),
    ("first five minutes, ratio to the peer", 2, _first_to_peer),
    ("last five minutes, ratio to the first five", 2, _last_to_first),
    ("compaction backlog in the first five minutes, deltas", 0, lambda it, _: _mean_backlog(_windows(it)[0])),
    ("compaction backlog in the last five minutes, deltas", 0, lambda it, _: _mean_backlog(_windows(it)[1])),
)
