"""Translates a volume's retention window into LSNs. Pure.

Storage nodes retain history by LSN, not by time. So the control plane periodically samples the volume's VDL.
It sends the nodes the newest sample that is older than the window, and they keep everything from that LSN on.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise, repeat
from typing import Final

from control_plane.state.models.core import Group, PlacedVolume
from control_plane.state.volumes.irregular_groups import Reports
from volume.ids import LSN_ZERO, Lsn
from volume.quorum import WRITE_QUORUM

NO_HISTORY: Final = Lsn(2**63 - 1)
"""The start of an empty retention window: it is above every LSN."""

_SAMPLES: Final = 48
"""The least number of samples in one window. At most 1/48 more history is kept than the window needs."""

_AGE_SHARE: Final = 1 / 16
_RECENT_S: Final = (5.0, 60.0)
"""The budget may shorten the window at any time. So samples are also at most this share of their age apart, and new ones
at an interval in this range. A window of 35 days has about 200."""

_NOTE_EVERY_S: Final = 1.0
"""The minimum interval between samples, however short the window is."""


@dataclass(frozen=True, slots=True)
class VdlSample:
    """A sample of a volume's VDL, with its Unix time by the control plane's clock."""

    time_s: float
    lsn: Lsn


def is_due(samples: Sequence[VdlSample], window_s: int, now_s: float, vdl: Lsn) -> bool:
    """Is a new sample due? An idle volume gets no new samples."""
    if not samples:
        return True
    newest = samples[-1]
    recent_s = min(max(_RECENT_S[0], _AGE_SHARE * (now_s - samples[0].time_s)), _RECENT_S[1])
    interval_s = max(_NOTE_EVERY_S, min(window_s / _SAMPLES, recent_s))
    # The newest sample lies in the future if the clock was set back.
    return vdl > newest.lsn and abs(now_s - newest.time_s) >= interval_s


def thinned(samples: Sequence[VdlSample], window_s: int) -> tuple[VdlSample, ...]:
    """Remove each sample whose neighbours are close enough to each other for their age."""
    kept = list(samples[:1])
    for sample, following in pairwise(samples[1:]):
        gap_s = min(window_s / _SAMPLES, _AGE_SHARE * (samples[-1].time_s - following.time_s))
        if not 0 <= following.time_s - kept[-1].time_s <= gap_s:
            kept.append(sample)
    return (*kept, *samples[1:][-1:])


def window_from(
    volume: PlacedVolume,
    samples: Iterable[VdlSample],
    now_s: float,
    forks: Iterable[PlacedVolume],
    cut: Lsn = LSN_ZERO,
) -> Lsn:
    """Return the LSN from which history must be kept, for the window above the cut, and for forks that are being created."""
    begins = NO_HISTORY
    if volume.window_s:
        older = (sample.lsn for sample in samples if sample.time_s <= now_s - volume.window_s)
        begins = max(cut, max(older, default=LSN_ZERO))
    return min([begins, *(fork.origin.lsn for fork in forks if is_pending(fork, volume))])  # type: ignore[union-attr]


def is_incomplete_fork(volume: PlacedVolume) -> bool:
    """Is it a fork that cannot be opened yet, because too few nodes have linked the source's layers?"""
    return volume.origin is not None and not volume.placement.is_writable


def is_pending(fork: PlacedVolume, source: PlacedVolume) -> bool:
    """Is `fork` still being created from `source`?"""
    return is_incomplete_fork(fork) and fork.origin is not None and fork.origin.source == source.id


def forkable_from(volume: PlacedVolume, reports: Reports) -> Lsn:
    """The lowest LSN at which four of six segments of each group can be read."""
    retained = {node: report.volume(volume.id).retained_from for node, report in reports.items()}

    def of_groups(groups: Sequence[Group]) -> Lsn:
        ids, nodes = (
            [group.id for group in groups],
            [it.node for it in groups[0].members if it.node in retained for _ in it.slots],
        )
        if len(nodes) < WRITE_QUORUM:
            return NO_HISTORY
        distinct = set(
            zip(*(map(retained[node].get, ids, repeat(NO_HISTORY)) for node in nodes), strict=True)
        )
        return Lsn(max(sorted(lsns)[WRITE_QUORUM - 1] for lsns in distinct))

    placement = volume.placement
    return placement.cached(
        "forkable", [retained], lambda: max(map(of_groups, placement.by_members), default=NO_HISTORY)
    )


def is_truncated(volume: PlacedVolume, begins: Lsn, readable_from: Lsn) -> bool:
    """Is history missing that lies within the retention window and after the volume's creation?"""
    origin = volume.origin or volume.restored
    made = origin.lsn if origin is not None else LSN_ZERO
    return max(begins, made) < readable_from < NO_HISTORY


def time_of(lsn: Lsn, samples: Iterable[VdlSample]) -> float | None:
    """Return the time of the first sample at which the volume had reached this LSN, or None."""
    return min((sample.time_s for sample in samples if sample.lsn >= lsn), default=None)
