"""Translates a volume's retention window into LSNs. Pure.

Storage nodes retain history by LSN, not by time. So the control plane periodically samples the volume's VDL.
It sends the nodes the newest sample that is older than the window, and they keep everything from that LSN on.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from control_plane.state.models.core import PlacedVolume, SegmentReport
from volume.ids import LSN_ZERO, Lsn
from volume.quorum import WRITE_QUORUM

NO_HISTORY: Final = Lsn(2**63 - 1)
"""The start of an empty retention window: it is above every LSN."""

_SAMPLES: Final = 48
"""The number of samples in one window. At most 1/48 more history is kept than the window needs."""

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
    # The newest sample lies in the future if the clock was set back.
    return vdl > newest.lsn and abs(now_s - newest.time_s) >= max(_NOTE_EVERY_S, window_s / _SAMPLES)


def window_from(
    volume: PlacedVolume, samples: Iterable[VdlSample], now_s: float, forks: Iterable[PlacedVolume]
) -> Lsn:
    """Return the LSN from which history must be kept, for the window and for forks that are being created."""
    begins = NO_HISTORY
    if volume.window_s:
        older = (sample.lsn for sample in samples if sample.time_s <= now_s - volume.window_s)
        begins = max(older, default=LSN_ZERO)
    return min([begins, *(fork.origin.lsn for fork in forks if is_pending(fork, volume))])  # type: ignore[union-attr]


def is_incomplete_fork(volume: PlacedVolume) -> bool:
    """Is it a fork that cannot be opened yet, because too few nodes have linked the source's layers?"""
    return volume.origin is not None and any(group.created_count < WRITE_QUORUM for group in volume.groups)


def is_pending(fork: PlacedVolume, source: PlacedVolume) -> bool:
    """Is `fork` still being created from `source`?"""
    return is_incomplete_fork(fork) and fork.origin is not None and fork.origin.source == source.id


def forkable_from(volume: PlacedVolume, reports: Iterable[SegmentReport]) -> Lsn:
    """The lowest LSN at which four of six segments of each group can be read."""
    by_group: dict[int, list[Lsn]] = {group.id: [] for group in volume.groups}
    for report in reports:
        if report.volume == volume.id and report.id.group in by_group:
            by_group[report.id.group].append(report.retained_from)
    return max(
        (
            sorted(found)[WRITE_QUORUM - 1] if len(found) >= WRITE_QUORUM else NO_HISTORY
            for found in by_group.values()
        ),
        default=NO_HISTORY,
    )


def is_truncated(volume: PlacedVolume, begins: Lsn, readable_from: Lsn) -> bool:
    """Is history missing that lies within the retention window and after the volume's creation?"""
    origin = volume.origin or volume.restored
    made = origin.lsn if origin is not None else LSN_ZERO
    return max(begins, made) < readable_from < NO_HISTORY


def time_of(lsn: Lsn, samples: Iterable[VdlSample]) -> float | None:
    """Return the time of the first sample at which the volume had reached this LSN, or None."""
    return min((sample.time_s for sample in samples if sample.lsn >= lsn), default=None)
