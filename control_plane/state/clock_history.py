"""Tracks how much wall-clock time has certainly elapsed. All deletion by age relies on this module. Pure.

The control plane cannot tell a month without power from a clock that is a month ahead. So it records both as
a forward jump, and does not count that time. Data from before the jump expires once the deployment has run
for the whole retention period.

Storage nodes know only LSNs, and the control plane tells them where the retention window starts. With each node's own
clock, the six copies could disagree about the past.
"""

from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from control_plane.state.models.core import ClusterSpec
from volume.commit_stamps import JUMP_S

PROBATION_S: Final = 24 * 3600.0
"""A jump delays the expiry of a TTL by at most this much running time, and `status` reports it as long."""

_JUMPS_MAX: Final = 16


@dataclass(frozen=True, slots=True)
class ClockJump:
    """A change of the wall clock that no control plane has observed as elapsed time."""

    from_s: float
    to_s: float
    run_s: float
    """The deployment's running time when that was noticed."""
    while_stopped: bool = False


@dataclass(frozen=True, slots=True)
class ClockHistory:
    """The wall clock's last reading, and its jumps."""

    now_s: float = 0.0
    run_s: float = 0.0
    """For how long the deployment has had a leading control plane, by monotonic clocks."""
    forward: tuple[ClockJump, ...] = ()
    """Oldest first."""
    back: ClockJump | None = None
    """The last backward jump."""

    def advanced(self, now_s: float, ran_s: float, *, while_stopped: bool = False) -> "ClockHistory":
        """The history after `ran_s` more seconds of running time, when the wall clock shows `now_s`."""
        new = replace(self, now_s=now_s, run_s=self.run_s + ran_s)
        jump = ClockJump(self.now_s + ran_s, now_s, new.run_s, while_stopped)
        if not self.now_s or abs(jump.to_s - jump.from_s) <= JUMP_S:
            return new
        if jump.to_s > jump.from_s:
            return replace(new, forward=_bounded((*self.forward, jump)))
        # A backward jump cancels the part of each forward jump that now lies in the future.
        left = (replace(each, to_s=min(each.to_s, now_s)) for each in self.forward if each.from_s < now_s)
        return replace(new, forward=tuple(left), back=jump)

    def skipped_s(self, keep_s: float) -> float:
        """What must be added to a retention period, so that nothing younger than that period is deleted."""
        return sum(each.to_s - each.from_s for each in self.forward if self.run_s - each.run_s < keep_s)

    def delays_expiry(self, spec: ClusterSpec) -> bool:
        """Has the cluster's TTL expired only because of a jump that is not trusted yet?"""
        return any(
            spec.created_s < each.to_s
            and self.run_s - each.run_s < min(spec.expires_s - max(each.from_s, spec.created_s), PROBATION_S)
            for each in self.forward
        )

    def recent_jump(self) -> ClockJump | None:
        """Return the largest recent jump to report. A shutdown of less than a day does not count."""
        recent = (
            each
            for each in (*self.forward, *filter(None, [self.back]))
            if self.run_s - each.run_s < PROBATION_S
            and not (each.while_stopped and 0 < each.to_s - each.from_s < PROBATION_S)
        )
        return max(recent, key=lambda each: abs(each.to_s - each.from_s), default=None)


def _bounded(jumps: tuple[ClockJump, ...]) -> tuple[ClockJump, ...]:
    """Merge the two jumps with the least running time between them. That only keeps data for longer."""
    if len(jumps) <= _JUMPS_MAX:
        return jumps
    first, second = min(pairwise(jumps), key=lambda pair: pair[1].run_s - pair[0].run_s)
    merged = replace(second, from_s=second.from_s - (first.to_s - first.from_s))
    return tuple(merged if each is second else each for each in jumps if each is not first)
