"""Chooses a volume's writer, from its earlier writer terms and the current state of its instances. Pure.

    the writer            healthy others   decision
    -------------------   --------------   ------------------------------------------------------------
    responds              any              it stays the writer
    is lost               some             the best of them is promoted (promotion_order)
    is lost               none             it gets a new term, and opens the volume when it has restarted
    will not restart      none             an instance is added, if none of the others will restart
    is lost soon after    any              as above, after a back-off that grows with each such failure
      its start

A promotion is stored before any instance learns of it. All later steps are idempotent: the new writer's epoch
fences the old writer, and readers follow the writer that their assignment names.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from cluster.writer_term import WriterTerm
from volume.limits import TIER_DEFAULT

STEADY_S: Final = 10.0
"""A writer that has served for this long does not count as a failed start, whatever stops it."""

FAILURES_WITHOUT_PAUSE: Final = 3
PAUSE_S_MAX: Final = 60.0


class Liveness(Enum):
    """The liveness of an instance, as the control plane observes it."""

    HEALTHY = auto()
    LOST = auto()
    SILENT = auto()
    """The instance does not respond, but nothing proves that it is lost."""
    UNKNOWN = auto()
    """The instance is starting, or has not been polled for long enough to tell."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """The properties of an instance that matter for choosing a writer."""

    id: str
    liveness: Liveness = Liveness.HEALTHY
    tier: int = TIER_DEFAULT
    cpus: int = 1
    lag_bytes: int = 0
    why: str = ""
    """Why it is lost or unresponsive."""
    returns: bool = True
    """Whether its process will be restarted. False if it was killed, or its machine is gone."""
    lost_s: float = 0.0
    """For how long it has been lost or unresponsive."""


@dataclass(frozen=True, slots=True)
class Promote:
    """The decision to promote an instance to writer."""

    writer: str
    reason: str
    lost_s: float = 0.0
    """For how long there has been no writer."""
    planned: bool = False


@dataclass(frozen=True, slots=True)
class AddInstance:
    """The decision to add an instance, because none of the existing ones will restart."""

    why: str


@dataclass(frozen=True, slots=True)
class NoChange:
    """The decision to do nothing now. `why` names the problem for `sixfold status`, or is empty."""

    why: str = ""


def promotion_order(candidates: Iterable[Candidate]) -> list[Candidate]:
    """Return the healthy candidates, best first: by lowest tier, most CPUs, least replica lag, then name."""
    eligible = [each for each in candidates if each.liveness is Liveness.HEALTHY]
    return sorted(eligible, key=lambda each: (each.tier, -each.cpus, each.lag_bytes, each.id))


def decide(
    history: Sequence[WriterTerm], instances: Sequence[Candidate], now_s: float
) -> Promote | AddInstance | NoChange:
    """Decide who writes. `history` lists the writer terms, newest first; `now_s` is Unix time."""
    if not instances:
        return NoChange("there is no instance")
    if not history:
        # All instances are starting, and which one responds first is random, so the choice does not wait for
        # responses.
        return Promote(min(instances, key=lambda each: (each.tier, each.id)).id, "the first writer")
    newest = history[0]
    writer = next((each for each in instances if each.id == newest.writer), None)
    if writer is None:
        # Without a writer no instance gets an assignment, so possibly none has responded.
        best = (promotion_order(instances) or sorted(instances, key=lambda each: (each.tier, each.id)))[0]
        return Promote(best.id, f"{newest.writer}: it was removed")
    if writer.liveness is not Liveness.LOST:
        return NoChange()
    why = f"{writer.id}: {writer.why}"
    failures = consecutive_failures(history, now_s - writer.lost_s)
    if (left_s := pause_s(failures) - writer.lost_s) > 0:
        return NoChange(
            f"{failures} writers failed in a row, most recently {why}; retrying in {left_s:.0f} s"
        )
    others = [each for each in instances if each.id != writer.id]
    if eligible := promotion_order(others):
        return Promote(eligible[0].id, why, writer.lost_s)
    if any(each.liveness is Liveness.UNKNOWN for each in others):
        return NoChange(f"{why}; the others have not answered yet")
    if not any(each.returns for each in instances):
        return AddInstance(why)
    if newest.served_at_s is not None:
        return Promote(writer.id, why, writer.lost_s)
    return NoChange(f"no instance can be promoted to writer; {why}")


def consecutive_failures(history: Sequence[WriterTerm], lost_at_s: float) -> int:
    """Count the consecutive writers that served for less than STEADY_S. The last was lost at `lost_at_s`."""
    count = 0
    for writer_term in history:
        if writer_term.served_at_s is not None and abs(lost_at_s - writer_term.served_at_s) >= STEADY_S:
            break
        count += 1
        if writer_term.planned:
            break
        lost_at_s = writer_term.lost_at_s
    return count


def pause_s(failures: int) -> float:
    """Return the back-off before the next promotion."""
    if failures < FAILURES_WITHOUT_PAUSE:
        return 0.0
    return min(PAUSE_S_MAX, float(1 << min(failures - FAILURES_WITHOUT_PAUSE, 10)))
