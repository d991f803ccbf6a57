"""The compaction policy: when a segment's next step runs, and how fast. Pure. planning.py plans that step.

A step runs once reads have paid for it, once a bound needs it, or when nothing else needs the node. It gets one share of
both a core and a saturated disk. The share grows as a bound comes closer, so it settles at the rate at which deltas
arrive. If all of both is not enough, the node asks its writers to slow down.
"""

from storage_node.compaction import constants
from storage_node.compaction.planning import Plan


def urgency_of(deltas: int, state_filled: float, budget_filled: float) -> float:
    return max(
        constants.DELTAS.urgency(deltas),
        constants.STATE.urgency(state_filled),
        constants.BUDGET.urgency(budget_filled),
    )


def paid_part(extra_reads: int, lookups: int, step_requests: int) -> float:
    """Return what the lack of a step has cost reads so far, as a part of the step's own cost."""
    return (extra_reads + lookups / constants.LOOKUPS_PER_REQUEST) / step_requests if step_requests else 0.0


def is_due(step: Plan, urgency: float, paid: float, *, is_idle: bool) -> bool:
    """An image of deltas waits, because it costs little more with further deltas."""
    return step.kind != "images" or paid >= 1 or (not step.only_if_read and (urgency >= 0 or is_idle))


def share_for(urgency: float, paid: float = 0.0, *, is_overdue: bool = False) -> float:
    """Return the least share of a core, and of a saturated disk, that compaction gets.

    `paid` is the part that disk reads have paid. `is_overdue`: expired history waits for an image.
    """
    for_bounds = constants.DUE_SHARE ** (1 - min(urgency, 1.0)) if urgency >= 0 else 0.0
    return max(
        for_bounds,
        constants.PAID_SHARE * min(paid / constants.PAID_FOR_SHARE, 1.0),
        constants.OVERDUE_SHARE * is_overdue,
    )


def throttle_level(urgency: float) -> int:
    """Return how much writers slow down: from 0 at full speed, to THROTTLE_LEVEL_MAX at a bound's limit."""
    return round(max(0.0, urgency - 1) * constants.THROTTLE_LEVEL_MAX)


def sleep_after(
    worked_s: float, share: float, *, log_came: bool, pages_read: int, is_opening: bool = False
) -> float:
    """Return how long compaction sleeps after working for `worked_s`, given what the node has served meanwhile.

    `is_opening`: a writer is starting on some volume of the node.
    """
    slices = min(max(1.0, worked_s / constants.SLICE_S), constants.SLICES_MAX)
    if pages_read > constants.MANY_PAGES:
        sleep_s, share = max(constants.PAUSE_S, constants.READS_FACTOR * worked_s), min(share, 0.5)
    elif is_opening:
        sleep_s = slices * constants.COMMIT_PAUSE_S
    elif pages_read or log_came:
        sleep_s = slices * (constants.PAUSE_S if pages_read else constants.COMMIT_PAUSE_S)
    else:
        sleep_s = min(constants.PAUSE_S, constants.QUIET_FACTOR * worked_s)
    return min(sleep_s, worked_s / share - worked_s) if share else sleep_s
