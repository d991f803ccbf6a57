"""Finds the commit for a point in time, in a volume or a backup, even if the clock has stepped back.

The log does not show whether the clock was wrong before or after the step. But a clock that was temporarily wrong has
also jumped forward, leaving a gap between two commits that is at least as long as the step back. The search does not
trust such a gap.
"""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from volume.commit_stamps import JUMP_US, Neighbors, make_stamp, period_of, wall_us
from volume.errors import InvalidRequest

NeighborsOf = Callable[[int], Awaitable[Neighbors]]
"""Finds the last commit with at most this stamp, and the first one with a higher stamp."""


class _StepBack(NamedTuple):
    """A backward step of the clock between two commits with these times. `period` begins with the second commit."""

    period: int
    from_us: int
    to_us: int

    def may_explain_gap(self, period: int, begin_us: int, end_us: int) -> bool:
        """Return whether this gap between two commits of a period may be the forward jump that matches this step."""
        overlaps = end_us > self.to_us if period < self.period else begin_us < self.from_us
        return overlaps and end_us - begin_us >= self.from_us - self.to_us > JUMP_US


async def stamp_at(neighbors_of: NeighborsOf, newest: int, time_us: int, until_us: int) -> int:
    """Return a stamp such that the last commit up to it is the state at `time_us`, or 0 if the log starts later.

    `newest` is the stamp of the log's last commit. `until_us` is the current time, or the time at which the log ended.
    Raises InvalidRequest if a wrong clock has made the result ambiguous.
    """
    ends_in_future = time_us <= until_us < wall_us(newest) - JUMP_US
    if not period_of(newest) and not ends_in_future:
        return make_stamp(0, time_us)
    periods, steps = await _periods(neighbors_of, newest)
    if ends_in_future:
        steps.append(_StepBack(period_of(newest) + 1, wall_us(newest), until_us))
    trusted: list[int] = []
    doubted: list[int] = []
    for period in periods:
        before, after = await neighbors_of(make_stamp(period, time_us))
        if not before or period_of(before) != period or (after and wall_us(after) <= time_us):
            continue
        if wall_us(before) == time_us:
            return before
        gap = period, wall_us(before), wall_us(after) if after else until_us
        is_doubted = any(step.may_explain_gap(*gap) for step in steps) and (after or time_us <= until_us)
        (doubted if is_doubted else trusted).append(before)
    if len(trusted) == 1 or not (trusted or doubted):
        return max(trusted, default=0)
    choices = " or ".join(f"'{utc_text(wall_us(each))}'" for each in (trusted or doubted)[:3])
    raise InvalidRequest(
        f"the state at {utc_text(time_us)} is uncertain, because the clock was wrong around that time."
        f" Choose another time, or the exact time of the last commit that is dated before it: {choices}"
    )


async def _periods(neighbors_of: NeighborsOf, newest: int) -> tuple[list[int], list[_StepBack]]:
    """Return the periods that the log still retains, newest first, and the clock steps between them."""
    periods, steps = [period_of(newest)], []
    while period := periods[-1]:
        before, after = await neighbors_of(make_stamp(period, 0) - 1)
        if not before:
            break
        periods.append(period_of(before))
        steps.append(_StepBack(period, wall_us(before), wall_us(after)))
    return periods, steps


def utc_text(time_us: int) -> str:
    return f"{datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=time_us):%Y-%m-%d %H:%M:%S.%f} UTC"
