"""Finds the transaction that changed a query's answer, for `sixfold when`."""

from bisect import bisect_left
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final, NamedTuple

from operations.clusters.creation import backup_hint
from operations.comparison.text import printable
from operations.errors import CommandFailed
from operations.history.bisection import Bisection, Change
from operations.history.engine import ANSWER_ROWS_MAX, Answer, Inseparable, Server, Transaction, Transactions
from operations.history.past import Past, State
from operations.history.transactions import Flush, Span, flush_of
from operations.reporting import Update, notice, progress
from operations.text import counted
from operations.times import format_time_us

_ANSWER_WIDTH: Final = 200
_SETTLED_US: Final = 5_000_000
"""If the answer has also changed this shortly before, both changes may belong to one mistake."""


class Cause(NamedTuple):
    """The transaction that has changed an answer, and its neighbours in commit order."""

    transaction: Transaction
    before: list[Transaction]
    after: list[Transaction]


class Found(NamedTuple):
    """The result of a search."""

    change: Change[Answer]
    transactions: Transactions
    """Those between the two times of the change."""
    cause: Cause | None
    """None if no transaction has made the change, or if it cannot be separated from others."""
    clones: int
    """How many were asked."""


def find_change(past: Past, cluster: str, query: str, since_us: int, until_us: int) -> Found:
    """A time of 0 means no limit."""
    with progress() as show:
        now_us = past.now_us(cluster)
        until_us = min(until_us or now_us, now_us)
        asker = _Asker(past, cluster, query, show)
        search = Bisection(lambda time_us: past.commit_at(State(cluster, time_us)), asker.answer_at)
        start_us = min(since_us, until_us) or searchable_from(cluster, past.earliest_us(cluster), until_us)
        change = search.between(start_us, until_us) if since_us else search.latest(start_us, until_us)
        if change is None:
            earlier = ""
            if not since_us:
                hint = backup_hint(past.client, cluster, start_us / 1e6)
                earlier = f" Earlier times were not searched, because the history begins there{hint}."
            raise CommandFailed(
                f"found no change: the answer is {answer_text(search.state_at(until_us)[1])} at"
                f" {format_time_us(start_us)} and at {format_time_us(until_us)}.{earlier} If it differed in"
                " between, pass such a time as --since"
            )
        earlier_us = max(start_us, change.old_us - _SETTLED_US)
        if (answer := search.state_at(earlier_us)[1]) != change.old and not answer.error:
            notice(
                f"the answer was still {answer_text(answer)} at {commit_time(earlier_us)}. If the mistake had several"
                " transactions, this is its last one, and it was half done before. To find the previous one, add"
                f" --until '{commit_time(change.old_us)}'"
            )
        show("Reading the transactions of the change")
        flush, transactions = _read_flush(
            past, Span(State(cluster, change.old_us), State(cluster, change.new_us))
        )
        cause = _find_cause(past, flush, lambda state: asker.answer_in(state) == change.new, now_us)
        return Found(change, transactions, cause, asker.clones)


def _read_flush(past: Past, span: Span) -> tuple[Flush, Transactions]:
    with past.opened(*span) as (old, new):
        try:
            flush = flush_of(span, past.engine.read_log(old), partial(past.engine.read_log, new))
        except Inseparable as error:
            notice(f"the change cannot be traced to one transaction: {error}")
            return Flush(span, [], []), past.transactions_between(old, new)
    return flush, Transactions(len(flush.transactions))


def _find_cause(past: Past, flush: Flush, is_changed: Callable[[State], bool], now_us: int) -> Cause | None:
    """Bisect the flush. The answer is known to have changed after its last transaction."""
    if not flush.transactions:
        return None
    try:
        counts = range(1, len(flush.transactions))
        index = bisect_left(counts, True, key=lambda count: is_changed(flush.state_after(past, count)))
    except Inseparable as error:
        notice(f"the change cannot be traced to one transaction: {error}")
        return None
    return Cause(flush.transactions[index], flush.before(index), flush.after(past, index, now_us))


def searchable_from(cluster: str, earliest_us: int, until_us: int) -> int:
    """Return where a search without --since begins. Raises CommandFailed if there is no history to search."""
    if not earliest_us:
        raise CommandFailed(
            f"cannot search {cluster}: the start of its history is not known yet. Try again, or pass --since"
        )
    if earliest_us >= until_us:
        raise CommandFailed(
            f"cannot search {cluster}: its history begins at {format_time_us(earliest_us)}, after the last commit"
            " to search. For an earlier time, restore a snapshot, or clone the backup with `sixfold clone NEW --at TIME`"
        )
    return earliest_us


class _Asker:
    """Runs the user's query at points in time."""

    def __init__(self, past: Past, cluster: str, query: str, show: Update) -> None:
        self._past, self._cluster, self._query, self._show = past, cluster, query, show
        self.clones = 0

    def answer_at(self, time_us: int) -> Answer:
        return self.answer_in(State(self._cluster, time_us))

    def answer_in(self, state: State) -> Answer:
        self._show(f"Asking {self._cluster} as of {format_time_us(state.time_us)}")
        with self._past.opened(state) as (clone,):
            answer = self._ask(clone)
            if not self.clones and self._ask(clone) != answer:
                raise CommandFailed(
                    "the query gives different answers for the same data: remove functions such as now() and"
                    " random()"
                )
        self.clones += 1
        return answer

    def _ask(self, clone: Server) -> Answer:
        answer = self._past.engine.answer(clone, self._query)
        if len(answer.rows) > ANSWER_ROWS_MAX:
            raise CommandFailed(
                f"the query returns more than {ANSWER_ROWS_MAX} rows: ask for a count or a sum"
            )
        return answer._replace(rows=tuple(sorted(answer.rows, key=repr)))  # their order depends on the plan


def commit_time(time_us: int) -> str:
    """Format a time so that it names the same commit when it is typed again, in any time zone."""
    exact = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us)
    return exact.astimezone().isoformat(" ", "microseconds")


def answer_text(answer: Answer) -> str:
    rows = "; ".join(", ".join("NULL" if each is None else each for each in row) for row in answer.rows)
    text = f"ERROR: {answer.error}" if answer.error else rows if answer.rows else "no rows"
    if len(text) > _ANSWER_WIDTH:
        text = f"{text[:_ANSWER_WIDTH]}... ({counted(len(answer.rows), 'row')})"
    return printable(text)
