"""Commit stamps: the timestamp that each commit carries. runtime/time_search.py finds a commit by its time. Pure.

A stamp has a period number in its high bits, and microseconds since 1970 in its low bits. The writer starts a new
period when its clock has stepped back. Stamps therefore never decrease from commit to commit, which storage nodes and
backups rely on, and each commit still records the wall-clock time. In period 0, the stamp equals the time.

A table of clock jumps, instead of periods, would have to follow the log into every clone and backup.
"""

from typing import Final, NamedTuple

JUMP_S: Final = 5.0
"""A clock step larger than this is a jump. After a smaller step back, commits reuse the last commit's time."""

JUMP_US: Final = int(1e6 * JUMP_S)
_TIME_BITS: Final = 53
_TIME_MAX: Final = (1 << _TIME_BITS) - 1
_PERIOD_MAX: Final = 1022
ANY_TIME: Final = 2**63 - 1
"""Stands for any time. Stamps stay below it."""


def make_stamp(period: int, time_us: int) -> int:
    return period << _TIME_BITS | min(max(time_us, 0), _TIME_MAX)


def period_of(stamp: int) -> int:
    return stamp >> _TIME_BITS


def wall_us(stamp: int) -> int:
    """Return the writer's wall-clock time in the stamp, in microseconds since 1970."""
    return stamp & _TIME_MAX


def next_stamp(last: int, now_us: int) -> int:
    """Return the stamp of the commit that follows the one with the stamp `last`."""
    period = last >> _TIME_BITS
    if now_us < (last & _TIME_MAX) - JUMP_US and period < _PERIOD_MAX:
        period += 1
    return max(last, make_stamp(period, now_us))


class Neighbors(NamedTuple):
    """The stamps of two consecutive commits. 0 means that the commit does not exist or is no longer retained."""

    before: int
    after: int
