"""The stored records of the usage meter. Months and days are in UTC. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

from cluster.usage import UsageCounts

DAY_S: Final = 86400


@dataclass(frozen=True, slots=True)
class InstanceTime:
    """The billable time of one instance at one size."""

    instance: str
    size: str
    """The instance class that an operator has set; empty if none. Only the cost estimate interprets it.

    In a cluster with a maximum of ACUs it is SCALED.
    """
    seconds: float
    acu_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Usage:
    """The usage of one cluster in one month."""

    month: str
    cluster: str
    seconds: float = 0.0
    """How long the cluster has existed."""
    used_byte_s: float = 0.0
    high_water_byte_s: float = 0.0
    backup_byte_s: float = 0.0
    """These three are in byte-seconds."""
    reads: float = 0.0
    """In pages of the engine."""
    writes: float = 0.0
    region_bytes: float = 0.0
    instances: tuple[InstanceTime, ...] = ()
    paused_s: float = 0.0


@dataclass(frozen=True, slots=True)
class CounterCheckpoint:
    """The part of an instance's counters that the usage already includes."""

    instance: str
    cluster: str
    size: str
    counts: UsageCounts
    seen_s: float
    prepaid_s: float
    """What is left of the minimum time that was billed for its start."""
    removed: bool = False
    """Also set while it is stopped."""


@dataclass(frozen=True, slots=True)
class VolumeDay:
    """A volume's size and the log written to it on one day."""

    number: int
    """Days since 1970."""
    size_bytes: int
    log_bytes: int


@dataclass(frozen=True, slots=True)
class StorageUsage:
    """The storage that a cluster uses now."""

    cluster: str
    size_bytes: int = 0
    high_water_bytes: int = 0
    own_share: float = 1.0
    """A clone does not pay for the pages that it shares."""
    keep_s: int = 0
    """How far back it can be restored."""
    days: tuple[VolumeDay, ...] = ()
    """The days within `keep_s`, oldest first."""
    paused: bool = False


@dataclass(frozen=True, slots=True)
class SnapshotUsage:
    """The storage that a snapshot uses."""

    volume: int
    cluster: str
    size_bytes: int
    made_s: float


@dataclass(frozen=True, slots=True)
class MeterState:
    """The meter's stored state. Usage and counters are stored together, so a restart counts nothing twice."""

    at_s: float = 0.0
    usage: tuple[Usage, ...] = ()
    counted: tuple[CounterCheckpoint, ...] = ()
    stocks: tuple[StorageUsage, ...] = ()
    snapshots: tuple[SnapshotUsage, ...] = ()


def backup_bytes(days: Sequence[VolumeDay], old_snapshot_bytes: int) -> int:
    """Return the billable backup size by Aurora's rule.

    The retention window costs its first day's volume plus all changes, but at most the sum of its daily
    sizes. Snapshots from before the window cost their full size. One volume's size is free.
    """
    if not days:
        return old_snapshot_bytes
    changed = days[0].size_bytes + sum(each.log_bytes for each in days)
    window = min(changed, sum(each.size_bytes for each in days))
    return max(0, window - days[-1].size_bytes) + old_snapshot_bytes


def month_of(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m}"


def end_of_month(time_s: float) -> float:
    first = datetime.fromtimestamp(time_s, UTC).replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    return (first + timedelta(days=32)).replace(day=1).timestamp()


def by_month(since_s: float, until_s: float) -> Iterator[tuple[str, float]]:
    """Split a period into months, and yield each with its seconds."""
    while since_s < until_s:
        end_s = min(end_of_month(since_s), until_s)
        yield month_of(since_s), end_s - since_s
        since_s = end_s
