"""Decides who writes the volume, from its writers so far and the present state of its instances.

    the writer     others that are able     what happens
    ----------     --------------------     -------------------------------------------------------
    answers        any                      it stays
    is lost        some                     the best of them is appointed (promotion_order)
    is lost        none                     it is appointed again, and opens the volume when it is back
    does not       none                     one more instance is started in a zone that lives, if this is a local cluster
     come back
    is lost soon   any                      as above, after a pause that grows with each such failure
     after its start

An appointment is recorded before any instance hears of it. All later steps can be repeated: the new writer's epoch fences
the old one, and readers follow the writer that their orders name.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from control_plane.decisions.model import Appointment
from volume.limits import TIER_USUAL

STEADY_S: Final = 10.0
"""A writer that has served for this long does not count as a failed one, whatever ends it."""

FAILURES_WITHOUT_PAUSE: Final = 3
PAUSE_S_MAX: Final = 60.0


class Sight(Enum):
    WELL = auto()
    LOST = auto()
    SILENT = auto()
    """It does not answer. Nothing proves that it is lost."""
    UNKNOWN = auto()
    """It is starting, or has not been asked for long enough to tell."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """What matters about an instance when a writer is chosen."""

    id: str
    sight: Sight = Sight.WELL
    tier: int = TIER_USUAL
    cpus: int = 1
    lag_bytes: int = 0
    why: str = ""
    """Why it is lost or silent."""
    returns: bool = True
    """Will its process be restarted? Not if an operator has ended it."""
    lost_s: float = 0.0
    """For how long it has been lost or silent."""


@dataclass(frozen=True, slots=True)
class Appoint:
    writer: str
    reason: str
    lost_s: float = 0.0
    """For how long there has been no writer."""
    planned: bool = False


@dataclass(frozen=True, slots=True)
class AddInstance:
    """An operator has ended every instance, so another one is needed."""

    why: str


@dataclass(frozen=True, slots=True)
class Stay:
    """Nothing can or must be done now. `why`: what is wrong, for `sixfold status`; empty if all is well."""

    why: str = ""


def promotion_order(candidates: Iterable[Candidate]) -> list[Candidate]:
    """Best first: lowest tier, then the larger instance, then the least lag, then the name."""
    able = [each for each in candidates if each.sight is Sight.WELL]
    return sorted(able, key=lambda each: (each.tier, -each.cpus, each.lag_bytes, each.id))


def decide(
    history: Sequence[Appointment], instances: Sequence[Candidate], now_s: float
) -> Appoint | AddInstance | Stay:
    """`history`: the volume's writers, the newest first. `now_s`: seconds since 1970."""
    if not instances:
        return Stay("there is no instance")
    if not history:
        # All instances are starting, and chance decides which one answers first. So the choice does not wait for answers.
        return Appoint(min(instances, key=lambda each: (each.tier, each.id)).id, "the first writer")
    newest = history[0]
    writer = next((each for each in instances if each.id == newest.writer), None)
    if writer is None:
        # Without a writer no instance gets orders, so none may have answered.
        best = (promotion_order(instances) or sorted(instances, key=lambda each: (each.tier, each.id)))[0]
        return Appoint(best.id, f"{newest.writer}: it was removed")
    if writer.sight is not Sight.LOST:
        return Stay()
    why = f"{writer.id}: {writer.why}"
    failures = failures_in_a_row(history, now_s - writer.lost_s)
    if (left_s := pause_s(failures) - writer.lost_s) > 0:
        return Stay(f"{failures} writers failed in a row, most recently {why}; retrying in {left_s:.0f} s")
    others = [each for each in instances if each.id != writer.id]
    if able := promotion_order(others):
        return Appoint(able[0].id, why, writer.lost_s)
    if any(each.sight is Sight.UNKNOWN for each in others):
        return Stay(f"{why}; the others have not answered yet")
    if not any(each.returns for each in instances):
        return AddInstance(why)
    if newest.served_at_s is not None:
        return Appoint(writer.id, why, writer.lost_s)
    return Stay(f"no instance can be promoted to writer; {why}")


def failures_in_a_row(history: Sequence[Appointment], lost_at_s: float) -> int:
    """How many writers in a row were lost before they had served for STEADY_S. `lost_at_s`: when the last one was lost."""
    count = 0
    for appointment in history:
        if appointment.served_at_s is not None and abs(lost_at_s - appointment.served_at_s) >= STEADY_S:
            break
        count += 1
        if appointment.planned:
            break
        lost_at_s = appointment.lost_at_s
    return count


def pause_s(failures: int) -> float:
    """How long to wait before the next appointment."""
    if failures < FAILURES_WITHOUT_PAUSE:
        return 0.0
    return min(PAUSE_S_MAX, float(1 << min(failures - FAILURES_WITHOUT_PAUSE, 10)))
