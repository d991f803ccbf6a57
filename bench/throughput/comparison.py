"""The tables that compare Sixfold with its peers. Pure."""

from collections.abc import Iterable, Sequence
from statistics import median

from bench.harness.processes import ProcessClass, of_writers_machine
from bench.harness.rounds import PERCENTILES, percentile, spread
from bench.harness.sample import Sample
from bench.harness.tables import TextTable
from bench.throughput import summary

Rounds = Sequence[Sample]


class Comparison:
    """Results, latencies and CPU time. Each figure is the median of the rounds; lags of all rounds are pooled."""

    def __init__(self, *peers: str) -> None:
        self.peers = peers
        ratios = [f"Ratio to {each}" for each in peers] if len(peers) > 1 else ["Ratio (range)"]
        self.results = TextTable(("Workload", *ratios, "Sixfold", *peers))
        latencies = (f"p{each}, ms" for each in PERCENTILES)
        details = ("Reader lag p95, ms", "Fast path", "Checkpoints", "Resting side, % of a core (range)")
        self.latencies = TextTable(("Latency", "Database", *latencies, *details))
        self.cpu = TextTable(
            ("CPU per transaction, µs", "Database", "all", "writer's machine", *ProcessClass)
        )
        self.summary = TextTable(("Summary (range)", "Sixfold", "before", *peers))
        self.tables = (self.results, self.latencies, self.cpu, self.summary)

    def add(self, name: str, unit: str, sides: Sequence[Rounds], *, less_is_better: bool = False) -> None:
        """Add a workload's rows. `sides` are the peers, Sixfold, and perhaps another version of Sixfold."""
        peers, versions = sides[: len(self.peers)], sides[len(self.peers) :]
        for label, ours in zip((name, "... before"), versions, strict=False):
            ratios = (_ratio(theirs, ours) if less_is_better else _ratio(ours, theirs) for theirs in peers)
            values = (f"{median(each.value for each in side):,.0f} {unit}" for side in (ours, *peers))
            self.results.add(label, *ratios, *values)
        labels = (*("Sixfold", "before")[: len(versions)], *self.peers)
        for label, rounds in zip(labels, (*versions, *peers), strict=True):
            if rounds[0].latencies_ms:
                self.latencies.add(name, label, *_latencies(rounds))
            if rounds[0].cpu_us:
                self.cpu.add(name, label, *_cpu(rounds))

    def summarize(self, sides: Sequence[Rounds]) -> None:
        """Add the summary of a sustained workload, relative to the first peer. `sides` are those of `add`."""
        peers, versions = sides[: len(self.peers)], sides[len(self.peers) :]
        for title, *cells in summary.rows([*versions, *peers], peers[0]):
            ours, theirs = cells[: len(versions)], cells[len(versions) :]
            self.summary.add(title, *[*ours, ""][:2], *theirs)


def _ratio(above: Rounds, below: Rounds) -> str:
    return spread([one.value / other.value for one, other in zip(above, below, strict=True)])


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
    writer = _median((of_writers_machine(each.cpu_us) for each in rounds), ",.0f")
    return [_median((sum(each.cpu_us.values()) for each in rounds), ",.0f"), writer, *classes]


def _median(values: Iterable[float | None], form: str) -> str:
    known = [value for value in values if value is not None]
    return format(median(known), form) if known else ""
