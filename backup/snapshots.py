"""Adds snapshots to a backup's index, and removes them. Pure."""

from collections.abc import Callable, Hashable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, date, datetime
from itertools import count
from typing import Final

from backup.contents import BackupIndex, BackupSnapshot
from cluster.scheduling.schedules import SnapshotRetention
from volume.ids import VolumeId

_SCHEDULED: Final = "scheduled:%Y-%m-%d"
"""The name of a scheduled snapshot, with its date in UTC. No name that a user chooses has a colon."""

_PERIODS: Final[tuple[Callable[[date], Hashable], ...]] = (
    lambda day: day,
    lambda day: day.isocalendar()[:2],
    lambda day: (day.year, day.month),
)
"""In the order of SnapshotRetention."""


def with_snapshot(index: BackupIndex, volume: VolumeId, new: BackupSnapshot) -> BackupIndex:
    """Add a snapshot. An older one of the same name is kept, as NAME~1, NAME~2 and so on."""
    if volume in index.snapshots_seen:
        return index
    taken = {each.name for each in index.snapshots}
    free = next(name for number in count(1) if (name := f"{new.name}~{number}") not in taken)
    older = (replace(each, name=free) if each.name == new.name else each for each in index.snapshots)
    return replace(index, snapshots=(*older, new), snapshots_seen=(*index.snapshots_seen, volume))


def without_snapshot(index: BackupIndex, old: BackupSnapshot) -> BackupIndex:
    """Remove a snapshot, even if it has become NAME~1. Those of an idle cluster may share its base backup."""
    removed = old.base, old.name.partition("~")[0]
    return _keeping(index, lambda each: (each.base, each.name.partition("~")[0]) != removed)


def _keeping(index: BackupIndex, is_kept: Callable[[BackupSnapshot], bool]) -> BackupIndex:
    if (kept := tuple(filter(is_kept, index.snapshots))) == index.snapshots:
        return index
    return replace(index, snapshots=kept, generation=index.generation + 1)


def with_scheduled_snapshot(index: BackupIndex, now_s: float) -> BackupIndex:
    """Keep the newest base backup as today's snapshot, unless today has one."""
    name = datetime.fromtimestamp(now_s, UTC).strftime(_SCHEDULED)
    if name in scheduled_snapshots(index):
        return index
    span = [each for each in index.spans if each.bases][-1]
    return replace(index, snapshots=(*index.snapshots, BackupSnapshot(name, span.bases[-1], span.properties)))


def scheduled_snapshots(index: BackupIndex) -> dict[str, date]:
    """Return the dates of the scheduled snapshots by name, in the order in which they were taken."""
    found = {}
    for each in index.snapshots:
        with suppress(ValueError):
            found[each.name] = datetime.strptime(each.name, _SCHEDULED).replace(tzinfo=UTC).date()
    return found


def without_expired_snapshots(index: BackupIndex, keep: SnapshotRetention) -> BackupIndex:
    """Keep the last scheduled snapshot of each of the last days, weeks and months that have one.

    Only periods with a snapshot count, so neither downtime nor a jump of the clock expires the others.
    """
    dates = scheduled_snapshots(index)
    expired = set(list(dates)[:-1])
    for period_of, periods in zip(_PERIODS, keep, strict=True):
        last_of_period = {period_of(day): name for name, day in dates.items()}
        expired.difference_update(list(reversed(last_of_period.values()))[:periods])
    return _keeping(index, lambda each: each.name not in expired)
