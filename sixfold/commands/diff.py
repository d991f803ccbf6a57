"""`sixfold diff`: compares two points in time, clones or snapshots."""

import json
from collections.abc import Sequence
from difflib import unified_diff
from typing import Annotated, Final

import typer

from sixfold.comparison.compare import RowChange, TableDifference, compare, other_differences
from sixfold.comparison.tables import Table
from sixfold.display.differences import change_json, change_line, difference_json, printable, summary_lines
from sixfold.display.disabled import AsJson
from sixfold.display.progress import ProgressLine
from sixfold.history.engine import HistoryEngine, Server
from sixfold.history.past import Database, State, open_past
from sixfold.history.selection import Tables, select_tables
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, resolve_cluster_name
from sixfold.parsing.times import format_time_us, parse_time_us
from volume.ids import MAIN_VOLUME

_DIFFERENT: Final = 3
"""The exit status with --exit-code. 1 and 2 mean errors."""


def diff(
    context: typer.Context,
    old: Annotated[
        str | None, typer.Argument(metavar="OLD", help="A cluster or a snapshot. Default: --cluster.")
    ] = None,
    new: Annotated[
        str | None, typer.Argument(metavar="NEW", help="A cluster or a snapshot. Default: --cluster.")
    ] = None,
    at: Annotated[str | None, typer.Option(metavar="TIME", help="The time of OLD. Default: now.")] = None,
    to: Annotated[str | None, typer.Option(metavar="TIME", help="The time of NEW. Default: now.")] = None,
    tables: Tables = None,
    rows: Annotated[bool, typer.Option("--rows", help="Also print each changed row.")] = False,
    exit_code: Annotated[
        bool, typer.Option("--exit-code", help=f"Exit with {_DIFFERENT} if the two differ.")
    ] = False,
    database: Database = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
    as_json: AsJson = False,
) -> None:
    """Compare the schema and the rows of two points in time, clones or snapshots.

    Both sides are read from temporary clones, so the clusters' own instances do
    no work. With --table, only rows are compared.
    """
    if old is None and at is None:
        raise typer.BadParameter("specify an earlier time with --at, or name a cluster or a snapshot")
    states = [
        State(resolve_cluster_name(context, name) if name else cluster, parse_time_us(time))
        for name, time in ((old, at), (new, to))
    ]
    with open_past(states[0].source, dir, control, database) as past, past.opened(*states) as sides:
        output = (_JsonOutput if as_json else _TextOutput)(states, sides)
        schema = [] if tables else _schema_diff(past.engine, *sides)
        output.begin(schema)
        differences, others = _compare_data(past.engine, sides, tables or [], output if rows else None)
        differs = bool(schema or differences or others)
        output.end(differences, others, differs=differs)
    if exit_code and differs:
        raise typer.Exit(_DIFFERENT)


def _schema_diff(engine: HistoryEngine, old: Server, new: Server) -> list[str]:
    texts = [engine.schema_text(each).splitlines() for each in (old, new)]
    return [] if texts[0] == texts[1] else list(unified_diff(texts[0], texts[1], "old", "new", lineterm=""))


class _TextOutput:
    """Prints the comparison as text, each row as soon as it is found."""

    def __init__(self, states: Sequence[State], sides: Sequence[Server]) -> None:
        self._sides = [(state.source, side.time_us) for state, side in zip(states, sides, strict=True)]

    def begin(self, schema: list[str]) -> None:
        old, new = (f"{source} as of {format_time_us(time_us)}" for source, time_us in self._sides)
        print(
            f"From {old} to {new}:", *(printable(each.expandtabs()) for each in schema), sep="\n", flush=True
        )

    def row(self, table: Table, change: RowChange) -> None:
        print(change_line(table, change))

    def end(self, differences: list[TableDifference], others: list[str], *, differs: bool) -> None:
        print(*summary_lines(differences) or ["No rows differ." if differs else "No differences."], sep="\n")
        if others:
            print(printable(f"Other data differs: {', '.join(others)}."))


class _JsonOutput(_TextOutput):
    """Prints the comparison as one JSON object. It is written in parts, so that the rows need no memory."""

    _separator = ""

    def begin(self, schema: list[str]) -> None:
        old, new = ({"source": source, "time_s": time_us / 1e6} for source, time_us in self._sides)
        head = json.dumps({"old": old, "new": new, "schema": "\n".join(schema)})
        print(f'{head.removesuffix("}")}, "rows": [', end="")

    def row(self, table: Table, change: RowChange) -> None:
        print(self._separator, json.dumps(change_json(table, change)), sep="\n", end="")
        self._separator = ","

    def end(self, differences: list[TableDifference], others: list[str], *, differs: bool) -> None:
        tail = json.dumps(
            {"tables": list(map(difference_json, differences)), "other": others, "differs": differs}
        )
        print(f"], {tail.removeprefix('{')}")


def _compare_data(
    engine: HistoryEngine, sides: Sequence[Server], tables: list[str], output: _TextOutput | None
) -> tuple[list[TableDifference], list[str]]:
    def print_row(table: Table, change: RowChange) -> None:
        if output:
            progress.clear()
            output.row(table, change)

    with engine.reader(sides[0]) as old, engine.reader(sides[1]) as new, ProgressLine() as progress:
        found = compare(old, new, select_tables(engine, old, new, tables), progress.show_table, print_row)
        return found, [] if tables else other_differences(old, new)
