"""Writes chaos.md: the workloads, the faults and the results of a run."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cluster.engine import EngineName
from tests.harness.chaos.checks import Finding
from tests.harness.chaos.history import Sample, Span, figures, longest_silence_s
from tests.harness.chaos.injector import FaultRecord
from tests.harness.chaos.machine import Exit
from tests.harness.checkers.history import Outcome

WORKLOADS: Final = ("bank", "lists", "registers", "churn", "schema", "readers")
_ERRORS_SHOWN: Final = 12


@dataclass(frozen=True, slots=True)
class Run:
    """All results of one chaos run."""

    seed: int
    begin: float
    """All times are of time.monotonic()."""
    faults_end: float
    end: float
    samples: Sequence[Sample]
    records: Sequence[FaultRecord]
    findings: Sequence[Finding]
    exits: Sequence[Exit]
    rests: Sequence[Span] = ()
    """When the clients were kept from beginning anything."""
    engine: EngineName = EngineName.POSTGRES
    setting: str = ""
    """What the cluster consists of."""
    target: str = "chaos"
    """The NAME for `make stress`."""
    options: str = ""
    """Further options that repeat the run, each after a space."""

    @property
    def silence_s(self) -> float:
        answers = [each for each in self.samples if each.workload != "readers"]
        return longest_silence_s(answers, self.begin, self.end, self.rests)

    @property
    def passed(self) -> bool:
        return not any(finding.violations for finding in self.findings)


def markdown(run: Run, plot: str | None) -> str:
    seconds = run.faults_end - run.begin
    parts = [
        "# Chaos",
        f"{run.setting}, with {len(_happened(run.records))} faults in {seconds:.0f} s. Seed {run.seed}:"
        f' `make stress NAME={run.target} ARGS="--engine {run.engine} --minutes {seconds / 60:.3g} --seed {run.seed}{run.options}"`.',
        f"Verdict: **{'passed' if run.passed else 'VIOLATED'}**."
        f" Longest time without a commit: {run.silence_s:.1f} s.",
        *([f"![throughput and latency over time]({plot})"] if plot else []),
        "## Checkers",
        _checkers(run.findings),
        "## Workloads",
        _workloads(run.samples),
        "## Faults",
        _faults(run.records),
        "## What clients were told",
        _errors(run.samples),
        "## Processes that ended by themselves",
        _exits(run),
    ]
    return "\n\n".join(parts) + "\n"


def _table(head: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join("| " + " | ".join(str(cell).replace("|", "/") for cell in line) + " |" for line in lines)


def _checkers(findings: Sequence[Finding]) -> str:
    rows = [
        (each.checker, "; ".join(each.violations) if each.violations else "ok", each.note)
        for each in findings
    ]
    return _table(("checker", "verdict", "seen"), rows)


def _workloads(samples: Sequence[Sample]) -> str:
    rows = []
    for workload in WORKLOADS:
        found = figures(each for each in samples if each.workload == workload)
        times = (f"{1000 * each:.0f}" for each in (found.p50_s, found.p99_s, found.longest_s))
        rows.append((workload, found.ok, found.failed, found.unknown, *times))
    head = ("workload", "ok", "failed", "unknown", "p50 ms", "p99 ms", "longest ms")
    return _table(head, rows)


def _happened(records: Sequence[FaultRecord]) -> list[FaultRecord]:
    return [record for record in records if record.happened]


def _faults(records: Sequence[FaultRecord]) -> str:
    asked, happened = (
        Counter(each.kind for each in records),
        Counter(each.kind for each in _happened(records)),
    )
    rows = [(kind, happened[kind], count - happened[kind] or "") for kind, count in sorted(asked.items())]
    return _table(("fault", "times", "not possible"), rows)


def _errors(samples: Sequence[Sample]) -> str:
    errors = Counter((each.outcome.value, each.error[:90]) for each in samples if each.error)
    rows = [(count, outcome, text) for (outcome, text), count in errors.most_common(_ERRORS_SHOWN)]
    return _table(("times", "outcome", "error"), rows)


def _exits(run: Run) -> str:
    if not run.exits:
        return "None, but for those whose lease had ended."
    rows = [
        (times, f"{first.at - run.begin:.1f}", first.name, first.status, first.last_output)
        for first, times in exits_by_reason(run.exits)
    ]
    return _table(("times", "first at second", "process", "status", "last words"), rows)


def exits_by_reason(exits: Sequence[Exit]) -> list[tuple[Exit, int]]:
    """The first of those that are alike, and how many there were."""
    counts = Counter((each.name, each.status, each.last_output) for each in exits)
    first = {(each.name, each.status, each.last_output): each for each in reversed(exits)}
    return [(first[reason], times) for reason, times in counts.items()]


def commits_by_second(samples: Sequence[Sample], workload: str, begin: float, end: float) -> list[int]:
    counts = [0] * (int(end - begin) + 1)
    for each in samples:
        if each.workload == workload and each.outcome is Outcome.OK and begin <= each.end <= end:
            counts[int(each.end - begin)] += 1
    return counts
