"""Finds the commit that changed a query's answer, for `sixfold when`."""

from datetime import UTC, datetime, timedelta
from typing import Final

from operations.comparison.text import printable
from operations.errors import CommandFailed
from operations.history.bisection import Bisection, Change
from operations.history.engine import ANSWER_ROWS_MAX, Answer, Server, Transactions
from operations.history.past import Past, State
from operations.reporting import Update, progress
from operations.text import counted
from operations.times import format_time_us

_ANSWER_WIDTH: Final = 200


def find_change(
    past: Past, cluster: str, query: str, since_us: int, until_us: int
) -> tuple[Change[Answer], Transactions, int]:
    """Return the change, its transactions, and the number of clones that were asked. A time of 0 means no limit."""
    with progress() as show:
        now_us = past.now_us(cluster)
        until_us = min(until_us or now_us, now_us)
        asker = _Asker(past, cluster, query, show)
        search = Bisection(lambda time_us: past.commit_at(State(cluster, time_us)), asker.answer_at)
        start_us = min(since_us, until_us) or searchable_from(cluster, past.earliest_us(cluster), until_us)
        change = search.between(start_us, until_us) if since_us else search.latest(start_us, until_us)
        if change is None:
            earlier = (
                "" if since_us else " Earlier times were not searched, because the history begins there."
            )
            raise CommandFailed(
                f"found no change: the answer is {answer_text(search.state_at(until_us)[1])} at"
                f" {format_time_us(start_us)} and at {format_time_us(until_us)}.{earlier} If it differed in"
                " between, pass such a time as --since"
            )
        show("Counting the transactions of the change")
        with past.opened(State(cluster, change.old_us), State(cluster, change.new_us)) as sides:
            return change, past.transactions_between(*sides), search.commits_asked


def searchable_from(cluster: str, earliest_us: int, until_us: int) -> int:
    """Return where a search without --since begins. Raises CommandFailed if there is no history to search."""
    if not earliest_us:
        raise CommandFailed(
            f"cannot search {cluster}: the start of its history is not known yet. Try again, or pass --since"
        )
    if earliest_us >= until_us:
        raise CommandFailed(
            f"cannot search {cluster}: its history begins at {format_time_us(earliest_us)}, after the last commit"
            " to search. For an earlier time, restore a snapshot or a backup"
        )
    return earliest_us


class _Asker:
    """Runs the user's query at points in time."""

    def __init__(self, past: Past, cluster: str, query: str, show: Update) -> None:
        self._past, self._cluster, self._query, self._show = past, cluster, query, show
        self._is_repeatable = False

    def answer_at(self, time_us: int) -> Answer:
        self._show(f"Asking {self._cluster} as of {format_time_us(time_us)}")
        with self._past.opened(State(self._cluster, time_us)) as (clone,):
            answer = self._ask(clone)
            if not self._is_repeatable and self._ask(clone) != answer:
                raise CommandFailed(
                    "the query gives different answers for the same data: remove functions such as now() and"
                    " random()"
                )
            self._is_repeatable = True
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
