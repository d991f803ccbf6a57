"""The compaction policy: when a segment's next step runs, and how fast. Pure. planning.py plans that step.

A step runs once reads have paid for it, once a bound needs it, or when nothing else needs the node. It gets one share of
both a core and a saturated disk. The share grows as a bound comes closer, so it settles at the rate at which deltas
arrive. If all of both is not enough, the node asks its writers to slow down.
"""

from typing import Final, NamedTuple

from storage_node.compaction.planning import Plan


class Bound(NamedTuple):
    """The values of a quantity at which a step is due, compaction works at full speed, and writers are slowest."""

    due: float
    full_speed: float
    limit: float

    def urgency(self, value: float) -> float:
        """Return 0, 1 and 2 at these three values, and less than 0 below the first."""
        if value <= self.full_speed:
            return (value - self.due) / (self.full_speed - self.due)
        return min(2.0, 1 + (value - self.full_speed) / (self.limit - self.full_speed))


DELTAS: Final = Bound(32, 192, 442)
"""Bounds a read: the deltas that it searches."""

STATE: Final = Bound(0.4, 0.8, 1.0)
"""Bounds the current state: the share of their room that its deltas fill (state_size.py)."""

BUDGET: Final = Bound(0.5, 1.0, 2.3)
"""Bounds the history, which can be removed only up to an image: the share of their budget that deltas without one fill."""

EXCESS_MAX: Final = 250
"""With this many excess deltas, writers are as slow as they get (volume_client/writing/bulk_pace.py)."""

_LOOKUPS_PER_REQUEST: Final = 1024
"""Searching this many layers for a page costs about as much CPU time as the data of one request costs a step."""

_DUE_SHARE: Final = 0.01
_PAID_SHARE: Final = 0.5
_PAID_FOR_SHARE: Final = 0.25
"""A step costs the same requests at any pace, and saves none until it ends. So it gets its whole share once reads have
paid this part. It uses less of the disk, because it also waits for its reads."""

_OVERDUE_SHARE: Final = 0.04

SLICE_S: Final = 0.001
_SLICES_MAX: Final = 5
"""Compaction works for one slice at a time. A step that takes longer counts as up to this many."""

PAUSE_S: Final = 0.03
"""The sleep after a slice while pages are read: compaction uses a thirtieth of a core. Six nodes may share one machine."""

_COMMIT_PAUSE_S: Final = 0.15
"""The sleep while only log arrives, or a writer starts. A commit waits for four nodes, so a slice on any of them delays it."""

_READS_FACTOR: Final = 50
_QUIET_FACTOR: Final = 9
"""Even on an idle node, compaction uses only a tenth of a core, because other processes on the machine may be busy."""

_MANY_PAGES: Final = 32
"""If more pages than this were read since the last slice, a client is waiting for a scan or for a recovery."""


def urgency_of(deltas: int, state_filled: float, budget_filled: float) -> float:
    return max(DELTAS.urgency(deltas), STATE.urgency(state_filled), BUDGET.urgency(budget_filled))


def paid_part(extra_reads: int, lookups: int, step_requests: int) -> float:
    """Return what the lack of a step has cost reads so far, as a part of the step's own cost."""
    return (extra_reads + lookups / _LOOKUPS_PER_REQUEST) / step_requests if step_requests else 0.0


def is_due(step: Plan, urgency: float, paid: float, *, is_idle: bool) -> bool:
    """An image of deltas waits, because it costs little more with further deltas."""
    return step.kind != "images" or paid >= 1 or (not step.only_if_read and (urgency >= 0 or is_idle))


def share_for(urgency: float, paid: float = 0.0, *, is_overdue: bool = False) -> float:
    """Return the least share of a core, and of a saturated disk, that compaction gets.

    `paid` is the part that disk reads have paid. `is_overdue`: expired history waits for an image.
    """
    for_bounds = _DUE_SHARE ** (1 - min(urgency, 1.0)) if urgency >= 0 else 0.0
    return max(for_bounds, _PAID_SHARE * min(paid / _PAID_FOR_SHARE, 1.0), _OVERDUE_SHARE * is_overdue)


def excess_deltas(urgency: float) -> int:
    """Return the figure by which writers slow down."""
    return round(max(0.0, urgency - 1) * EXCESS_MAX)


def sleep_after(
    worked_s: float, share: float, *, log_came: bool, pages_read: int, is_opening: bool = False
) -> float:
    """Return how long compaction sleeps after working for `worked_s`, given what the node has served meanwhile.

    `is_opening`: a writer is starting on some volume of the node.
    """
    slices = min(max(1.0, worked_s / SLICE_S), _SLICES_MAX)
    if pages_read > _MANY_PAGES:
        sleep_s, share = max(PAUSE_S, _READS_FACTOR * worked_s), min(share, 0.5)
    elif is_opening:
        sleep_s = slices * _COMMIT_PAUSE_S
    elif pages_read or log_came:
        sleep_s = slices * (PAUSE_S if pages_read else _COMMIT_PAUSE_S)
    else:
        sleep_s = min(PAUSE_S, _QUIET_FACTOR * worked_s)
    return min(sleep_s, worked_s / share - worked_s) if share else sleep_s
