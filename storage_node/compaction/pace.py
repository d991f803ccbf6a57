"""Decides how much of a core and of a saturated disk compaction gets. Pure.

Without a backlog it gives way to commits and reads. Under sustained load its share grows with the backlog, so it settles
at the rate at which deltas arrive. Beyond the whole core, the node asks its writers to slow down.
"""

from typing import Final

from storage_node.store.disk_share import BACKGROUND_SHARE

STEADY_DELTAS: Final = 32
"""Under sustained load, a step begins when this many deltas wait."""

_STEADY_SHARE: Final = 0.01
_DOUBLING_DELTAS: Final = 24
"""The share of a core with that backlog, which doubles for each of this many further deltas."""

OVERLOAD_DELTAS: Final = 192
"""With this backlog, compaction has the whole core."""

assert _STEADY_SHARE * 2 ** ((OVERLOAD_DELTAS - STEADY_DELTAS) / _DOUBLING_DELTAS) >= 1

_OVERDUE_SHARE: Final = 0.04
"""The least share of a core while expired history waits for a step, because only an image lets it be removed."""

SLICE_S: Final = 0.001
_SLICES_MAX: Final = 5
"""Compaction works for one slice at a time. A step that takes longer counts as up to this many."""

PAUSE_S: Final = 0.03
"""The sleep after a slice while pages are read: compaction uses a thirtieth of a core. Six nodes may share one machine."""

_COMMIT_PAUSE_S: Final = 0.15
"""The sleep while only log arrives. A commit waits for four nodes, so a slice on any of them delays it."""

_READS_FACTOR: Final = 50
_QUIET_FACTOR: Final = 9
"""Even on an idle node, compaction uses only a tenth of a core, because other processes on the machine may be busy."""

_MANY_PAGES: Final = 32
"""If more pages than this were read since the last slice, a client is waiting for a scan or for a recovery."""


URGENT_DELTAS: Final = 128
"""From this backlog on, a saturated disk defers no step, and compaction's share of it grows until OVERLOAD_DELTAS."""


_STEADY_FILLED: Final = 0.4
_OVERLOAD_FILLED: Final = 0.8
_FULL_DELTAS: Final = OVERLOAD_DELTAS + 250
"""With this backlog, writers are as slow as they get (volume_client/writing/bulk_pace.py)."""


def backlog_for(filled: float) -> int:
    """Return the backlog that is as urgent as deltas that fill this share of their room (layers/state_size.py)."""
    beyond = filled - _OVERLOAD_FILLED
    if beyond > 0:
        return OVERLOAD_DELTAS + int(beyond / (1 - _OVERLOAD_FILLED) * (_FULL_DELTAS - OVERLOAD_DELTAS))
    return OVERLOAD_DELTAS + int(
        beyond / (_OVERLOAD_FILLED - _STEADY_FILLED) * (OVERLOAD_DELTAS - STEADY_DELTAS)
    )


def share_of_disk(backlog: int) -> float:
    slack = (OVERLOAD_DELTAS - backlog) / (OVERLOAD_DELTAS - URGENT_DELTAS)
    return float(BACKGROUND_SHARE ** min(1.0, max(0.0, slack)))


def sleep_after(
    worked_s: float, *, log_came: bool, pages_read: int, backlog: int, is_overdue: bool = False
) -> float:
    """Return how long compaction sleeps after working for `worked_s`, given what the node has served meanwhile.

    `backlog` is the largest number of waiting deltas of a segment that still receives more.
    """
    sleep_s = _giving_way_s(worked_s, log_came, pages_read)
    if is_overdue and pages_read <= _MANY_PAGES:
        sleep_s = min(sleep_s, worked_s / _OVERDUE_SHARE - worked_s)
    if backlog < STEADY_DELTAS:
        return sleep_s
    share = _STEADY_SHARE * 2 ** ((min(backlog, OVERLOAD_DELTAS) - STEADY_DELTAS) / _DOUBLING_DELTAS)
    share = min(share, 0.5 if pages_read > _MANY_PAGES else 1.0)
    return min(sleep_s, worked_s / share - worked_s)


def _giving_way_s(worked_s: float, log_came: bool, pages_read: int) -> float:
    if pages_read > _MANY_PAGES:
        return max(PAUSE_S, _READS_FACTOR * worked_s)
    slices = min(max(1.0, worked_s / SLICE_S), _SLICES_MAX)
    if pages_read:
        return slices * PAUSE_S
    if log_came:
        return slices * _COMMIT_PAUSE_S
    return min(PAUSE_S, _QUIET_FACTOR * worked_s)
