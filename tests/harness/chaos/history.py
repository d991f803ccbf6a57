"""The clients' requests and their outcomes."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from tests.harness.checkers.history import Outcome
from tests.harness.checkers.list_append import Transaction
from tests.harness.checkers.register import Operation
from tests.harness.dialects import dialect_of


def outcome_of(error: Exception, *, committing: bool) -> Outcome:
    """The outcome of a transaction that ended with this error."""
    return Outcome.UNKNOWN if committing and dialect_of(error).leaves_doubt(error) else Outcome.FAILED


Span = tuple[float, float]


@dataclass(frozen=True, slots=True)
class Sample:
    """The timing and the outcome of one transaction."""

    workload: str
    begin: float
    end: float
    outcome: Outcome
    error: str = ""


@dataclass(slots=True)
class History:
    """All transactions of a run. Many threads fill it, and they only append."""

    samples: list[Sample] = field(default_factory=list)
    transactions: list[Transaction] = field(default_factory=list)
    operations: list[Operation] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Figures:
    """The counts of outcomes, and the latencies of the successful transactions."""

    ok: int
    failed: int
    unknown: int
    p50_s: float
    p99_s: float
    longest_s: float


def figures(samples: Iterable[Sample]) -> Figures:
    samples = list(samples)
    counts = {outcome: sum(each.outcome is outcome for each in samples) for outcome in Outcome}
    latencies = sorted(each.end - each.begin for each in samples if each.outcome is Outcome.OK)
    return Figures(
        counts[Outcome.OK],
        counts[Outcome.FAILED],
        counts[Outcome.UNKNOWN],
        quantile(latencies, 0.5),
        quantile(latencies, 0.99),
        latencies[-1] if latencies else 0.0,
    )


def quantile(ascending: list[float], share: float) -> float:
    return ascending[min(len(ascending) - 1, int(share * len(ascending)))] if ascending else 0.0


def longest_silence_s(
    samples: Iterable[Sample], begin: float, end: float, rests: Iterable[Span] = ()
) -> float:
    """The longest time without a commit of any workload, except while the clients were kept idle."""
    moments = [begin, end, *(each.end for each in samples if each.outcome is Outcome.OK)]
    events = [(moment, moment) for moment in moments if begin <= moment <= end]
    events = sorted([*events, *rests])
    silences = (later[0] - earlier[1] for earlier, later in zip(events, events[1:], strict=False))
    return max(0.0, *silences)
