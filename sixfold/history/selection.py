"""Chooses the tables that a command reads."""

from collections.abc import Collection, Sequence
from typing import Annotated

import typer

from sixfold.comparison.tables import TableName, TableReader
from sixfold.connections.client_programs import print_notice
from sixfold.errors import CommandFailed
from sixfold.history.engine import HistoryEngine

Tables = Annotated[
    list[str] | None,
    typer.Option("--table", metavar="NAME", help="Only this table, as NAME or SCHEMA.NAME. May be repeated."),
]


def find_table(typed: str, names: Collection[TableName], when: str) -> TableName:
    """Return the table that the user means. Names are typed as they are stored, without quotes."""
    found = sorted(
        {each for each in names if typed == str(each)} or {each for each in names if typed == each.name}
    )
    if not found:
        raise CommandFailed(
            f"no table is named {typed!r} {when}; for a partition, name its partitioned table"
        )
    if len(found) > 1:
        raise CommandFailed(f"{typed!r} is ambiguous: specify {' or '.join(map(str, found))}")
    return found[0]


def select_tables(
    engine: HistoryEngine, old: TableReader, new: TableReader, typed: Sequence[str]
) -> set[TableName]:
    """Return the typed tables, or else all, and print a notice about what cannot be compared."""
    tables = [*old.tables().values(), *new.tables().values()]
    names = {each.name for each in tables}
    chosen = {find_table(each, names, "on either side") for each in typed} or names
    if unlogged := chosen & {each.name for each in tables if each.unlogged}:
        print_notice(
            f"unlogged tables have no history, and are skipped: {', '.join(map(str, sorted(unlogged)))}"
        )
    if not typed and (others := sorted({*engine.other_databases(old), *engine.other_databases(new)})):
        print_notice(f"only one database is compared; use --database for {', '.join(others)}")
    return chosen - unlogged
