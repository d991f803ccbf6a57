"""The figures of this benchmark: one line for each interval, and the tables of a run."""

from collections.abc import Sequence
from statistics import mean, median
from typing import Final, NamedTuple

from bench.cloud.steady_state import Storage, backlog_grew
from bench.harness.rounds import percentile, spread
from bench.harness.tables import TextTable
from tests.harness.disks import DiskCounters

BUSY_SHARE_MAX: Final = 0.7
"""Above this load of the cores, the ratios depend on the processor."""

_KIB: Final = 1024


class Interval(NamedTuple):
    """The measurements of one side during one interval. The writer's disk is the first."""

    seconds: float
    tps: float
    p99_ms: float
    lags_s: Sequence[float]
    disks: Sequence[DiskCounters]
    sent_bytes: int
    busy_share: float
    storage: Storage = Storage()

    @property
    def transactions(self) -> float:
        return max(1.0, self.tps * self.seconds)

    @property
    def lag_p95(self) -> str:
        return f"{percentile(self.lags_s, 95):.1f}" if self.lags_s else ""

    def kib_each(self, total_bytes: int) -> str:
        return f"{total_bytes / _KIB / self.transactions:.1f}"

    def disk_cells(self) -> list[str]:
        """Describe each disk's reads and writes for one transaction, and its requests per second."""
        return [
            f"{disk.reads / self.transactions:.2f} r ({self.kib_each(disk.read_bytes)} KiB)"
            f" + {disk.writes / self.transactions:.2f} w ({self.kib_each(disk.written_bytes)} KiB),"
            f" {(disk.reads + disk.writes) / self.seconds:.0f}/s"
            for disk in self.disks
        ]

    def cells(self) -> list[str]:
        clients = [f"{self.tps:,.0f}", f"{self.p99_ms:,.0f}", self.lag_p95]
        reads = sum(disk.reads for disk in self.disks) / self.transactions
        storage = [f"{reads:.2f}", f"{self.storage.backlog:.0f}", f"{self.storage.history_bytes / 1e9:.1f}"]
        return [
            *clients,
            *storage,
            *self.disk_cells(),
            self.kib_each(self.sent_bytes),
            f"{self.busy_share:.0%}",
        ]

    def __str__(self) -> str:
        tps, p99, lag, reads, backlog, history, *disks, sent, busy = self.cells()
        clients = f"{tps} tps, p99 {p99} ms" + (f", lag {lag} s" if lag else "")
        clients += f", {reads} reads" + (
            f", backlog {backlog}, history {history} GB"
            if self.storage.layer_bytes or self.storage.backlog
            else ""
        )
        return " | ".join([clients, *disks, f"zones {sent} KiB, CPU {busy}"])


class Series(NamedTuple):
    """The intervals of one side."""

    name: str
    memory_mib: int
    is_peer: bool
    intervals: Sequence[Interval]
    loaded_bytes: int = 0

    @property
    def has_growing_backlog(self) -> bool:
        return backlog_grew([each.storage for each in self.intervals])

    def quarters(self, first: int, last: int) -> Sequence[Interval]:
        """Return the intervals of these quarters, which count from 1, and at least one interval."""
        start, end = (len(self.intervals) * each // 4 for each in (first - 1, last))
        return self.intervals[start : max(end, start + 1)]


def combined(intervals: Sequence[Interval]) -> Interval:
    """Combine intervals of equal length. The p99 is the median of theirs, and backlog and history are their peaks."""
    by_disk = zip(*(each.disks for each in intervals), strict=True)
    return Interval(
        sum(each.seconds for each in intervals),
        mean(each.tps for each in intervals),
        median(each.p99_ms for each in intervals),
        [lag for each in intervals for lag in each.lags_s],
        [DiskCounters(*map(sum, zip(*counters, strict=True))) for counters in by_disk],
        sum(each.sent_bytes for each in intervals),
        mean(each.busy_share for each in intervals),
        Storage(*map(max, zip(*(each.storage for each in intervals), strict=True))),
    )


def tables_of(sides: Sequence[Series]) -> list[TextTable]:
    """Summarize the second half of a run, and list its intervals. Ratios refer to the first peer."""
    figures = ("tps", "p99, ms", "Lag p95, s", "Disk reads", "Backlog", "History, GB")
    columns = (*figures, "Writer's disk", "Second disk", "Third disk", "Between zones, KiB", "Cores busy")
    half, intervals = TextTable(("Second half", *columns)), TextTable(("Interval", *columns))
    warnings = TextTable(("Warning",))
    for side in sides:
        total = combined(side.quarters(3, 4))
        half.add(side.name, *total.cells())
        for number, each in enumerate(side.intervals, 1):
            intervals.add(f"{side.name}: {number}", *each.cells())
        if side.has_growing_backlog:
            warnings.add(f"{side.name}: the compaction backlog grew, so this is no steady state.")
        if total.busy_share > BUSY_SHARE_MAX:
            warnings.add(
                f"{side.name}: the cores were {total.busy_share:.0%} busy, so the result depends on the processor."
                " Lower --requests, or pass --in-turn."
            )
    return [intervals, half, _summary(sides), _space(sides), warnings]


def _summary(sides: Sequence[Series]) -> TextTable:
    columns = ("Database", "Memory, MiB", "tps (range)", "Ratio", "p99, ms (range)", "Lag p95, s")
    table = TextTable(
        (*columns, "Worst minute", "tps, last to second quarter", "p99, second half to second quarter")
    )
    peer_tps = next((combined(each.quarters(3, 4)).tps for each in sides if each.is_peer), 0.0)
    for side in sides:
        half = side.quarters(3, 4)
        total, second, last = combined(half), combined(side.quarters(2, 2)), combined(side.quarters(4, 4))
        rates = [each.tps for each in half]
        table.add(
            side.name,
            f"{side.memory_mib:,}",
            f"{total.tps:,.0f} ({min(rates):,.0f} to {max(rates):,.0f})",
            _ratio(total.tps, peer_tps),
            spread([each.p99_ms for each in half], 0),
            total.lag_p95,
            _worst_minute(side.intervals),
            _ratio(last.tps, second.tps),
            _ratio(total.p99_ms, second.p99_ms),
        )
    return table


def _worst_minute(intervals: Sequence[Interval]) -> str:
    """Relate the slowest minute of the whole run to its mean, so that no dip is left out."""
    rates, count = [each.tps for each in intervals], max(1, round(60 / intervals[0].seconds))
    minutes = [mean(rates[at : at + count]) for at in range(len(rates) - count + 1)]
    return _ratio(min(minutes), mean(rates)) if len(rates) >= 2 * count else ""


def _space(sides: Sequence[Series]) -> TextTable:
    table = TextTable(
        ("Three disks", "After the load, GB", "To the peer", "At the end, GB", "History to WAL")
    )
    peer_bytes = next((each.loaded_bytes for each in sides if each.is_peer), 0)
    for side in sides:
        ratios = [each.storage.history_to_wal for each in side.quarters(3, 4) if each.storage.history_to_wal]
        table.add(
            side.name,
            f"{side.loaded_bytes / 1e9:.1f}" if side.loaded_bytes else "",
            _ratio(side.loaded_bytes, peer_bytes) if side.loaded_bytes else "",
            f"{side.intervals[-1].storage.disk_bytes / 1e9:.1f}",
            f"{mean(ratios):.0f}" if ratios else "",
        )
    return table


def _ratio(value: float, reference: float) -> str:
    return f"{value / reference:.2f}" if reference else ""
