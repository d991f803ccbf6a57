"""The tables that compare Sixfold with a peer. Pure."""

from collections.abc import Iterable, Sequence
from statistics import median

from bench import summary
from bench.processes import ProcessClass
from bench.rounds import PERCENTILES, percentile, spread
from bench.sample import Sample
from bench.tables import TextTable

Rounds = Sequence[Sample]


class Comparison:
    """Results, latencies and CPU time. Each figure is the median of the rounds; lags of all rounds are pooled."""

    def __init__(self, peer: str) -> None:
        self._peer = peer
        self.results = TextTable(("Workload", "Ratio (range)", "Sixfold", peer))
        latencies = (f"p{each}, ms" for each in PERCENTILES)
        details = ("Reader lag p95, ms", "Fast path", "Checkpoints", "Resting side, % of a core (range)")
        self.latencies = TextTable(("Latency", "Database", *latencies, *details))
        self.cpu = TextTable(("CPU per transaction, µs", "Database", "all", *ProcessClass))
        self.summary = TextTable(("Summary (range)", "Sixfold", "before", peer))
        self.tables = (self.results, self.latencies, self.cpu, self.summary)

    def add(self, name: str, unit: str, sides: Sequence[Rounds], *, less_is_better: bool = False) -> None:
        """Add a workload's rows. `sides` are the peer, Sixfold, and perhaps another version of Sixfold."""
        theirs, *versions = sides
        for label, ours in zip((name, "... before"), versions, strict=False):
            pairs = zip(theirs, ours, strict=True) if less_is_better else zip(ours, theirs, strict=True)
            ratios = [above.value / below.value for above, below in pairs]
            values = (f"{median(each.value for each in side):,.0f} {unit}" for side in (ours, theirs))
            self.results.add(label, spread(ratios), *values)
        labels = (*("Sixfold", "before")[: len(versions)], self._peer)
        for label, rounds in zip(labels, (*versions, theirs), strict=True):
            if rounds[0].latencies_ms:
                self.latencies.add(name, label, *_latencies(rounds))
            if rounds[0].cpu_us:
                self.cpu.add(name, label, *_cpu(rounds))

    def summarize(self, sides: Sequence[Rounds]) -> None:
        """Add the summary of a workload under sustained load. `sides` are those of `add`."""
        theirs, *versions = sides
        for title, *ours, peer in summary.rows([*versions, theirs], theirs):
            self.summary.add(title, *(*ours, "")[:2], peer)


def _latencies(rounds: Rounds) -> list[str]:
    lags = [lag for each in rounds for lag in each.lags_ms]
    resting = [100 * each.resting_cores for each in rounds if each.resting_cores is not None]
    return [
        *(_median(values, ",.2f") for values in zip(*(each.latencies_ms for each in rounds), strict=True)),
        f"{percentile(lags, 95):,.1f}" if lags else "",
        _median((each.fast_path_share for each in rounds), ".1%"),
        _median((each.checkpoints for each in rounds), ".0f"),
        spread(resting, digits=0) if resting else "",
    ]


def _cpu(rounds: Rounds) -> list[str]:
    classes = (_median((each.cpu_us.get(kind) for each in rounds), ",.0f") for kind in ProcessClass)
    return [_median((sum(each.cpu_us.values()) for each in rounds), ",.0f"), *classes]


def _median(values: Iterable[float | None], form: str) -> str:
    known = [value for value in values if value is not None]
    return format(median(known), form) if known else ""
