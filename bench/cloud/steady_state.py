"""Decides whether the storage nodes are in a steady state. Pure.

Backlog and layers grow until a step of compaction ends, and then shrink. So the peaks of two periods are compared.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple

PERIOD_S: Final = 300
"""Longer than a step of compaction."""

_BACKLOG_GROWTH: Final = 1.25
_BACKLOG_SLACK: Final = 8
_LAYERS_GROWTH: Final = 1.05


class Storage(NamedTuple):
    """The largest compaction backlog, history and layers of a side's storage nodes, and what it stores in all."""

    backlog: float = 0.0
    history_bytes: float = 0.0
    layer_bytes: float = 0.0
    """Includes the deltas that wait: the history itself stays level until the next image, and is empty before the first."""
    history_to_wal: float = 0.0
    """Of all copies, once the history begins within the runs. It includes the deltas that wait."""
    disk_bytes: float = 0.0
    """All files of the three machines, also for a peer."""


def written_since(start_s: float, positions: Sequence[tuple[float, int]]) -> float:
    """Return the log since this time, from ascending times with the log's position, or 0 if they do not reach back."""
    for (from_s, low), (to_s, high) in pairwise(positions):
        if from_s <= start_s < to_s:
            return positions[-1][1] - low - (high - low) * (start_s - from_s) / (to_s - from_s)
    return 0.0


def _peaks(values: Sequence[float]) -> tuple[float, float]:
    half = len(values) // 2
    return max(values[:half] or values), max(values[half:])


def backlog_grew(samples: Sequence[Storage]) -> bool:
    first, second = _peaks([each.backlog for each in samples])
    return second > max(_BACKLOG_GROWTH * first, first + _BACKLOG_SLACK)


def has_levelled_off(samples: Sequence[Storage], interval_s: float) -> bool:
    """Return whether neither backlog nor layers grew from the last period but one to the last.

    A step must also have ended in the last period, because both grow only slowly during the long one after a load.
    """
    count = 2 * max(1, round(PERIOD_S / interval_s))
    backlogs = [each.backlog for each in samples[-count // 2 - 1 :]]
    if len(samples) < count or (backlogs[-1] and backlogs == sorted(backlogs)):
        return False
    first, second = _peaks([each.layer_bytes for each in samples[-count:]])
    return second <= _LAYERS_GROWTH * first and not backlog_grew(samples[-count:])
