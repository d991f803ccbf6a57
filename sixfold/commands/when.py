"""`sixfold when`: finds the commit that changed a query's answer."""

import json
import sys
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final

import typer

from sixfold.display.command_hints import command
from sixfold.display.differences import printable
from sixfold.display.disabled import AsJson, text_output
from sixfold.display.output import console, counted
from sixfold.display.progress import ProgressLine
from sixfold.errors import CommandFailed
from sixfold.history.bisection import Bisection
from sixfold.history.engine import ANSWER_ROWS_MAX, Answer, Server
from sixfold.history.past import Database, Past, State, open_past
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir
from sixfold.parsing.times import format_time_us, parse_time_us
from volume.ids import MAIN_VOLUME

_ANSWER_WIDTH: Final = 200


def when(
    query: Annotated[
        str,
        typer.Argument(
            metavar="QUERY", help="A query whose answer shows the change; - reads standard input."
        ),
    ],
    since: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="A time before the change. Default: search back from --until."),
    ] = None,
    until: Annotated[
        str | None, typer.Option(metavar="TIME", help="A time after the change. Default: now.")
    ] = None,
    database: Database = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Find the commit from which a query has its current answer.

    The command bisects the history with temporary clones. An error, such as a
    missing table, is an answer too. If the answer changes all the time, ask a
    yes-or-no question, such as whether a certain row exists.
    """
    query = sys.stdin.read() if query == "-" else query
    since_us, until_us = parse_time_us(since), parse_time_us(until)
    if until_us and since_us > until_us:
        raise typer.BadParameter("--since must be before --until")
    with open_past(cluster, dir, control, database) as past, ProgressLine() as progress:
        now_us = past.now_us(cluster)
        until_us = min(until_us or now_us, now_us)
        asker = _Asker(past, cluster, query, progress)
        search = Bisection(lambda time_us: past.commit_at(State(cluster, time_us)), asker.answer_at)
        start_us = min(since_us or past.earliest_us(cluster) or until_us, until_us)
        change = search.between(start_us, until_us) if since_us else search.latest(start_us, until_us)
        if change is None:
            raise CommandFailed(
                f"found no change: the answer is {_answer_text(search.state_at(until_us)[1])} at"
                f" {format_time_us(start_us)} and at {format_time_us(until_us)}. If it differed in between,"
                " pass such a time as --since"
            )
    span = ("--at", _exact_time(change.old_us), "--to", _exact_time(change.new_us))
    options = ("--database", database) if database else ()
    with text_output(as_json=as_json):
        console.out(f"Until {span[1]}: {_answer_text(change.old)}")
        console.out(f"From  {span[3]}: {_answer_text(change.new)}")
        for purpose, name in (("see", "diff"), ("reverse", "undo")):
            console.out(
                f"To {purpose} the change: {command(name, *options, *span, dir=dir, control=control, cluster=cluster)}"
            )
    if as_json:
        old, new = (
            {"time": time, "time_s": time_us / 1e6, **answer._asdict()}
            for time, time_us, answer in (
                (span[1], change.old_us, change.old),
                (span[3], change.new_us, change.new),
            )
        )
        typer.echo(json.dumps({"cluster": cluster, "old": old, "new": new, "clones": search.commits_asked}))


class _Asker:
    """Runs the user's query at points in time."""

    def __init__(self, past: Past, cluster: str, query: str, progress: ProgressLine) -> None:
        self._past, self._cluster, self._query, self._progress = past, cluster, query, progress
        self._is_repeatable = False

    def answer_at(self, time_us: int) -> Answer:
        self._progress.show(f"Asking {self._cluster} as of {format_time_us(time_us)}")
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


def _exact_time(time_us: int) -> str:
    """Format a time so that it names the same commit when it is typed again, in any time zone."""
    exact = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_us)
    return exact.astimezone().isoformat(" ", "microseconds")


def _answer_text(answer: Answer) -> str:
    rows = "; ".join(", ".join("NULL" if each is None else each for each in row) for row in answer.rows)
    text = f"ERROR: {answer.error}" if answer.error else rows if answer.rows else "no rows"
    if len(text) > _ANSWER_WIDTH:
        text = f"{text[:_ANSWER_WIDTH]}... ({counted(len(answer.rows), 'row')})"
    return printable(text)
