"""Finds the states right before and right after a transaction.

One commit of the volume can make several transactions durable: a shared flush. A temporary clone of that commit stops
between two of them if its log is cut there. That is consistent only for log that the engine had not flushed before.
"""

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from clients.reporting import progress
from cluster.errors import CommandFailed
from operations.history.bisection import Bisection
from operations.history.engine import Inseparable, Log, Transaction
from operations.history.past import Cut, Past, State

NEIGHBORS: Final = 3
"""How many transactions are reported on each side of a change."""
IDS_MAX: Final = 100

_FLUSH_DELAYS_US: Final = tuple(2000 * 4**each for each in range(9))
"""How far from a transaction's own time its flush is looked for: up to about two minutes."""

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_ID: Final = re.compile(r"([0-9a-f:-]{1,60})@(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z)", re.ASCII)


class TransactionId(NamedTuple):
    """The engine's name of a transaction, and its time. The name alone says nothing about where it is in the history,
    and PostgreSQL uses it again after a backtrack."""

    name: str
    time_us: int

    def __str__(self) -> str:
        return f"{self.name}@{_EPOCH + timedelta(microseconds=self.time_us):%Y-%m-%dT%H:%M:%S.%fZ}"


def id_of(transaction: Transaction) -> TransactionId:
    return TransactionId(transaction.name, transaction.time_us)


def parse_ids(texts: Collection[str]) -> list[TransactionId]:
    """Return the distinct IDs. Raises CommandFailed."""
    if len(texts) > IDS_MAX:
        raise CommandFailed(f"a command takes at most {IDS_MAX} transactions: use a span of time for more")
    return list(dict.fromkeys(map(_parse_id, texts)))


def _parse_id(text: str) -> TransactionId:
    if found := _ID.fullmatch(text):
        with suppress(ValueError):
            if (time_us := (datetime.fromisoformat(found[2]) - _EPOCH) // timedelta(microseconds=1)) > 0:
                return TransactionId(found[1], time_us)
    raise CommandFailed(
        f"{text[:100]!r} is not the ID of a transaction: pass one that `sixfold when` has printed, such as"
        " 751@2026-12-26T10:57:12.399420Z"
    )


class Span(NamedTuple):
    """Two states of a cluster."""

    old: State
    new: State


class Flush(NamedTuple):
    """The transactions by which two neighbouring states differ, and the last ones before them."""

    span: Span
    earlier: list[Transaction]
    transactions: list[Transaction]

    def state_after(self, past: Past, count: int) -> State:
        """Return the state with the first `count` transactions. Raises Inseparable."""
        old, new = self.span
        if count in (0, len(self.transactions)):
            return new if count else old
        return self._cut_at(past, self.transactions[count].position, count)

    def around_commit(self, past: Past, index: int) -> Span:
        """Return the states that differ only by this transaction's commit, without the log beside it. Raises Inseparable."""
        own = self.transactions[index]
        return Span(self._cut_at(past, own.position, index), self._cut_at(past, own.end, index + 1))

    def _cut_at(self, past: Past, position: int, count: int) -> State:
        old, new = self.span
        if past.commit_at(new, lsn_max=past.commit_at(new).lsn - 1) != past.commit_at(old):
            raise Inseparable(
                "several commits of the volume have the same time, as after a clock was set back"
            )
        return new._replace(cut=Cut(position, next(reversed(self.before(count)), None)))

    def before(self, index: int) -> list[Transaction]:
        return [*self.earlier, *self.transactions[:index]][-NEIGHBORS:]


def flush_of(span: Span, old: Log, read_new: Callable[[int], Log]) -> Flush:
    """`read_new` returns the newer state's log from a position on. Raises Inseparable."""
    if not (earlier := old.transactions[-NEIGHBORS:]):
        return Flush(span, [], read_new(old.start).transactions)
    return Flush(span, earlier, following(earlier[-1], read_new(earlier[-1].position)))


def following(last: Transaction, log: Log) -> list[Transaction]:
    if log.transactions[:1] != [last]:
        raise Inseparable("the log does not continue there, as after a backtrack or an upgrade")
    return log.transactions[1:]


def _log_of(past: Past, state: State, since: int = 0) -> Log:
    with past.opened(state) as (clone,):
        return past.engine.read_log(clone, since)


def spans_of(past: Past, cluster: str, ids: Collection[TransactionId]) -> list[Span]:
    """Return spans that have exactly these transactions, in commit order. Consecutive ones share a span."""
    flushes: list[Flush] = []
    with progress() as show:
        now_us = past.now_us(cluster)
        for id in ids:
            if not any(id in map(id_of, each.transactions) for each in flushes):
                show(f"Looking for the transaction {id}")
                flushes.append(_find_flush(past, cluster, id, now_us))
    spans: list[Span] = []
    for flush in sorted(flushes, key=lambda it: it.span.new.time_us):
        for index, transaction in enumerate(flush.transactions):
            if id_of(transaction) in ids:
                continues = spans and any(id_of(each) in ids for each in flush.before(index)[-1:])
                old = spans.pop().old if continues else flush.state_after(past, index)
                spans.append(Span(old, flush.state_after(past, index + 1)))
    return spans


def _find_flush(past: Past, cluster: str, id: TransactionId, now_us: int) -> Flush:
    nearest: dict[bool, tuple[State, Log]] = {}  # the search narrows, so the last states are the nearest

    def has_it(time_us: int) -> bool:
        log = _log_of(past, state := State(cluster, time_us))
        nearest[answer := id in map(id_of, log.transactions)] = state, log
        return answer

    def read_new(since: int) -> Log:
        state, log = nearest[True]
        if since < log.start:
            return _log_of(past, state, since)
        return Log(since, [each for each in log.transactions if each.position >= since])

    search = Bisection(lambda time_us: past.commit_at(State(cluster, time_us)), has_it)
    own_us = min(id.time_us, now_us)
    is_flushed = search.state_at(own_us)[1]  # only if the engine's clock was ahead of the volume's
    for since_us, until_us in _steps_from(own_us, -1 if is_flushed else 1, now_us):
        if search.between(since_us, until_us):
            (old, log), (new, _) = nearest[False], nearest[True]
            flush = flush_of(Span(old, new), log, read_new)
            if id in map(id_of, flush.transactions):
                return flush
            break
    raise CommandFailed(f"found no transaction {id} in the history of {cluster}: check the ID and --cluster")


def _steps_from(time_us: int, direction: int, now_us: int) -> Iterator[tuple[int, int]]:
    near_us = time_us
    for delay_us in _FLUSH_DELAYS_US:
        far_us = min(time_us + direction * delay_us, now_us)
        yield min(near_us, far_us), max(near_us, far_us)
        near_us = far_us
