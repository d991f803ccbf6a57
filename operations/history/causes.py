"""Finds the transaction that has changed a query's answer between two neighbouring states, and its neighbours."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from clients.reporting import notice
from operations.history.engine import Answer, Inseparable, Server, Transaction, Transactions
from operations.history.past import Past, State
from operations.history.steps import number_in
from operations.history.transactions import NEIGHBORS, Flush, Span, flush_of, following
from operations.history.writes import Writes

_LATER_US: Final = (1_000_000, 60_000_000)
"""How long after a flush the next transactions are looked for."""


class Listed(NamedTuple):
    """A transaction, and what it has written."""

    transaction: Transaction
    writes: Writes


class Cause(NamedTuple):
    """The transaction that has changed an answer, and the neighbours of the change in commit order."""

    blamed: Listed | None
    """None if the answer has changed between two commits, as a sequence's value does."""
    before: list[Listed]
    after: list[Listed]


def find_cause(
    past: Past, span: Span, answer_in: Callable[[State], Answer], now_us: int
) -> tuple[Cause | None, Transactions]:
    """Return the cause unless it cannot be separated from other transactions, and the number of all in the span."""
    count = None
    with past.opened(*span) as (old, new):
        try:
            flush = flush_of(span, past.engine.read_log(old), partial(past.engine.read_log, new))
            count = Transactions(len(flush.transactions))
            start, end = _locate(past, flush, answer_in) if flush.transactions else (0, 0)
        except Inseparable as error:
            notice(f"the change cannot be traced to one transaction: {error}")
            return None, count or past.transactions_between(old, new)
        # Each is read in the earliest state that has it, because a later one may lack its tables.
        own = _listed(past, new, flush.transactions[(first := max(0, start - NEIGHBORS)) : end + NEIGHBORS])
        before = _listed(past, old, [each for each in flush.before(start) if each in flush.earlier])
    before, after = before + own[: start - first], own[end - first :]
    after += _later(past, flush, NEIGHBORS - len(after), now_us)
    return Cause(own[start - first] if start < end else None, before, after), count


def _locate(past: Past, flush: Flush, answer_in: Callable[[State], Answer]) -> tuple[int, int]:
    """Return the slice of the flush's transactions that has made the change: one, or none. Raises Inseparable."""

    def answer_after(count: int) -> Answer:
        return answer_in(flush.state_after(past, count))

    low, high = 0, len(flush.transactions)
    while high - low > 1:
        middle = (low + high) // 2
        is_earlier = _is_in_first_half(*map(answer_after, (low, middle, high)))
        low, high = (low, middle) if is_earlier else (middle, high)
    before, after = map(answer_in, flush.around_commit(past, low))
    if before != after:
        return low, high
    return (low, low) if before != answer_after(low) else (high, high)


def _is_in_first_half(first: Answer, middle: Answer, last: Answer) -> bool:
    """A number is followed to its larger step, and any other answer to its last change."""
    low, half, high = map(number_in, (first, middle, last))
    if middle in (first, last) or low is None or half is None or high is None:
        return middle == last
    return abs(half - low) > abs(high - half)


def _later(past: Past, flush: Flush, count: int, now_us: int) -> list[Listed]:
    """Return up to `count` transactions after the flush, as far as they follow within a minute."""
    found: list[Listed] = []
    known, new = [*flush.earlier, *flush.transactions], flush.span.new
    read = past.commit_at(new)
    with suppress(Inseparable):
        for delay_us in _LATER_US:
            later = State(new.source, min(new.time_us + delay_us, now_us))
            if known and len(found) < count and (commit := past.commit_at(later)) != read:
                with past.opened(later) as (clone,):
                    log = past.engine.read_log(clone, known[-1].position)
                    found += _listed(past, clone, following(known[-1], log)[len(found) : count])
                read = commit
    return found


def _listed(past: Past, clone: Server, transactions: Sequence[Transaction]) -> list[Listed]:
    return list(map(Listed, transactions, past.engine.writes_of(clone, transactions))) if transactions else []
