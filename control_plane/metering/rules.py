"""Accumulates each cluster's usage by month. Pure.

An instance counts from its own start, and the meter stores its sums together with the counter values that
they include. So the meter can save rarely, and a new control plane neither loses a count nor adds one twice.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from cluster.usage import UsageCounts
from control_plane.probes.reports import RESTART_S
from control_plane.state.models.usage import (
    DAY_S,
    CounterCheckpoint,
    InstanceTime,
    MeterState,
    SnapshotUsage,
    StorageUsage,
    Usage,
    VolumeDay,
    backup_bytes,
    by_month,
    month_of,
)
from volume.typed_json import as_object

MINIMUM_S: Final = 600.0
"""The minimum time billed for each start of an instance, and for each change of its size."""


MONTHS_MAX: Final = 13
DELETED_MAX: Final = 40
"""A month lists this many deleted clusters, and a cluster this many removed instances.

The rest is summed up as OTHERS.
"""

OTHERS: Final = "(others)"
_DAYS_MAX: Final = 35
_GAP_S_MAX: Final = 62 * DAY_S
"""At most this much downtime is metered.

Otherwise a clock that is a year ahead would evict all real months.
"""


class Reading(NamedTuple):
    """An instance's latest usage counters."""

    instance: str
    cluster: str
    size: str
    counts: UsageCounts
    pages_per_read: int
    """Pages of the volume in one page of the engine."""
    is_elastic: bool = False
    """Its cluster has auto-pause or a maximum of ACUs. Then no minimum is billed for a start."""


class Metering:
    """The mutable working copy of the meter's stored state."""

    def __init__(self, stored: MeterState) -> None:
        self.at_s = stored.at_s
        self.usage = {(each.month, each.cluster): each for each in stored.usage}
        self.counted = {each.instance: each for each in stored.counted}
        self.stocks = {each.cluster: each for each in stored.stocks}
        self.snapshots = {each.volume: each for each in stored.snapshots}
        self._stopped: set[str] = set()

    def state(self) -> MeterState:
        self._trim()
        parts = self.usage, self.counted, self.stocks, self.snapshots
        return MeterState(self.at_s, *(tuple(each.values()) for each in parts))  # type: ignore[arg-type]

    def has_update_for(self, saved: MeterState) -> bool:
        """Has anything started or stopped since `saved`? A new leader could not tell from the counters."""
        return _members(self.counted.values(), self.stocks.values(), self.snapshots.values()) != _members(
            saved.counted, saved.stocks, saved.snapshots
        )

    def pass_time(self, now_s: float) -> None:
        """Meter storage up to now; it is billed even while nothing runs. Call this first in each round."""
        backups = self.backups()
        for month, seconds in by_month(max(self.at_s or now_s, now_s - _GAP_S_MAX), now_s):
            for stock in self.stocks.values():
                share_s = stock.own_share * seconds
                used, high = stock.size_bytes * share_s, stock.high_water_bytes * share_s
                self._add(Usage(month, stock.cluster, seconds, used, high, paused_s=seconds * stock.paused))
            for cluster, size in backups.items():
                self._add(Usage(month, cluster, backup_byte_s=size * seconds))
        self.at_s = now_s

    def backups(self) -> dict[str, int]:
        """Return the billable backup bytes of each cluster."""
        old: Counter[str] = Counter()
        for each in self.snapshots.values():
            stock = self.stocks.get(each.cluster)
            if stock is None or each.made_s + stock.keep_s < self.at_s:
                old[each.cluster] += each.size_bytes
        sizes = {name: backup_bytes(stock.days, old[name]) for name, stock in self.stocks.items()}
        return {name: size for name, size in {**old, **sizes}.items() if size}

    def hold(self, clusters: Mapping[str, Mapping[str, float]]) -> None:
        """Set the existing clusters. Each maps to its known storage fields; the others keep their values."""
        today, stocks = int(self.at_s // DAY_S), {}
        for name, known in clusters.items():
            stock = replace(self.stocks.get(name) or StorageUsage(name), **known)  # type: ignore[arg-type]
            first = today + 1 - min(max(math.ceil(stock.keep_s / DAY_S), 1), _DAYS_MAX)
            days = [each for each in stock.days if each.number >= first]
            log_bytes = days.pop().log_bytes if days and days[-1].number == today else 0
            stocks[name] = replace(stock, days=(*days, VolumeDay(today, stock.size_bytes, log_bytes)))
        self.stocks = stocks

    def hold_snapshots(self, sources: Mapping[int, tuple[int, str]]) -> None:
        """Set the existing snapshots. `sources` maps each one's volume to its source's volume and name."""
        known = self.snapshots
        self.snapshots = {id: known.get(id) or self._snapshot(id, *of) for id, of in sources.items()}

    def _snapshot(self, id: int, source: int, name: str) -> SnapshotUsage:
        if source in self.snapshots:
            return replace(self.snapshots[source], volume=id)
        return SnapshotUsage(id, name, self.stocks.get(name, StorageUsage(name)).size_bytes, self.at_s)

    def count(self, reading: Reading) -> UsageCounts:
        """Add a reading to the usage, and return the part that was not counted before."""
        id, cluster, size, counts, pages_per_read, is_elastic = reading
        before = self.counted.get(id)
        new = counts.since(before.counts) if before else counts
        if not new.age_s:
            return new
        if id in self._stopped:
            self.counted[id] = CounterCheckpoint(id, cluster, size, counts, self.at_s, 0.0, removed=True)
            return UsageCounts()
        prepaid_s = MINIMUM_S
        if is_elastic:
            prepaid_s = 0.0
        elif before and not self._starts(before, reading):
            prepaid_s = before.prepaid_s
        else:
            self._add(Usage(month_of(self.at_s), cluster, instances=(InstanceTime(id, size, MINIMUM_S),)))
        for month, seconds in by_month(self.at_s - new.age_s, self.at_s):
            share = seconds / new.age_s
            time = InstanceTime(id, size, max(0.0, seconds - prepaid_s), share * new.acu_s)
            prepaid_s = max(0.0, prepaid_s - seconds)
            reads, writes = share * new.pages_read / pages_per_read, share * new.writes
            self._add(Usage(month, cluster, 0, 0, 0, 0, reads, writes, share * new.region_bytes, (time,)))
        self.counted[id] = CounterCheckpoint(id, cluster, size, counts, self.at_s, prepaid_s)
        if new.log_bytes and (stock := self.stocks.get(cluster)) and stock.days:
            today = replace(stock.days[-1], log_bytes=stock.days[-1].log_bytes + new.log_bytes)
            self.stocks[cluster] = replace(stock, days=(*stock.days[:-1], today))
        return new

    def _starts(self, before: CounterCheckpoint, now: Reading) -> bool:
        if before.removed or (before.cluster, before.size) != (now.cluster, now.size):
            return True
        is_new_process = before.counts.started_s != now.counts.started_s
        return is_new_process and self.at_s - now.counts.age_s - before.seen_s > RESTART_S

    def keep_instances(self, runs: Mapping[str, bool]) -> None:
        """Set the instances that exist now; a stopped one maps to False.

        A removed instance is remembered for as long as its last report could be counted again.
        """
        self._stopped = {id for id, its in runs.items() if not its}
        for id, counted in list(self.counted.items()):
            if id not in runs and counted.seen_s + 2 * RESTART_S < self.at_s:
                del self.counted[id]
            elif not runs.get(id):
                self.counted[id] = replace(counted, removed=True)

    def running(self) -> dict[str, CounterCheckpoint]:
        lately_s = self.at_s - RESTART_S
        return {id: each for id, each in self.counted.items() if not each.removed and each.seen_s > lately_s}

    def _add(self, more: Usage) -> None:
        key = more.month, more.cluster
        self.usage[key] = _sum(self.usage[key], more) if key in self.usage else more

    def _trim(self) -> None:
        months = sorted({month for month, _ in self.usage})[-MONTHS_MAX:]
        self.usage = {key: each for key, each in self.usage.items() if key[0] in months}
        for month in months:
            names = [name for its, name in self.usage if its == month]
            for name in _surplus(names, self.stocks):
                self._add(replace(self.usage.pop((month, name)), cluster=OTHERS))
        for key, usage in self.usage.items():
            if gone := _surplus([each.instance for each in usage.instances], self.counted):
                times = (
                    replace(it, instance=OTHERS) if it.instance in gone else it for it in usage.instances
                )
                self.usage[key] = replace(usage, instances=_merged(times))


def _members(
    counted: Iterable[CounterCheckpoint], stocks: Iterable[StorageUsage], snapshots: Iterable[SnapshotUsage]
) -> set[object]:
    return {
        *((each.instance, each.size, each.counts.started_s) for each in counted if not each.removed),
        *((each.cluster, each.paused) for each in stocks),
        *(each.volume for each in snapshots),
    }


def _surplus(names: Iterable[str], existing: Collection[str]) -> list[str]:
    return [name for name in names if name not in existing and name != OTHERS][:-DELETED_MAX]


def _sum(usage: Usage, more: Usage) -> Usage:
    sums = {name: getattr(usage, name) + value for name, value in as_object(more).items()}
    sums.update(month=usage.month, cluster=usage.cluster, instances=_merged(sums["instances"]))
    return Usage(**sums)


def _merged(times: Iterable[InstanceTime]) -> tuple[InstanceTime, ...]:
    sums: dict[tuple[str, str], tuple[float, float]] = {}
    for each in times:
        seconds, acu_s = sums.get((each.instance, each.size), (0.0, 0.0))
        sums[each.instance, each.size] = seconds + each.seconds, acu_s + each.acu_s
    return tuple(InstanceTime(*key, *both) for key, both in sums.items())
