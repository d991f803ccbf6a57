"""Chooses the tables that a command reads."""

from collections.abc import Collection, Mapping, Sequence

from clients.reporting import notice
from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.comparison.coverage import all_tables
from operations.comparison.tables import Table, TableReader
from operations.comparison.text import printable
from operations.history.engine import HistoryEngine, Server


def find_table(typed: str, names: Collection[TableName], when: str) -> TableName:
    """Return the table that the user means. Names are typed as they are stored, without quotes."""
    found = sorted(
        {each for each in names if typed == str(each)} or {each for each in names if typed == each.name}
    )
    if not found:
        raise CommandFailed(f"no table is named {typed!r} {when}")
    if len(found) > 1:
        raise CommandFailed(f"{typed!r} is ambiguous: specify {' or '.join(map(str, found))}")
    return found[0]


def select_tables(
    engine: HistoryEngine, sides: Sequence[Server], readers: Sequence[TableReader], typed: Sequence[str]
) -> tuple[set[TableName], list[str]]:
    """Return the typed tables, or else all, and the notices that it has printed about what is left out.

    Raises CommandFailed if everything is left out.
    """
    if sides[0].only_database and not any(map(engine.has_database, sides)):
        raise CommandFailed(f"no database is named {sides[0].login.database!r} on either side")
    old, new = map(all_tables, readers)
    chosen, notices = {*old, *new}, []
    if typed:
        where = "on either side; for a partition, name its partitioned table"
        named = {find_table(readers[1].stored_name(each), chosen, where) for each in typed}
        before, after = (with_children(named, each) for each in (old, new))
        chosen = before & after
        if moved := before ^ after:
            notices.append(
                f"tables that inherit on only one side need a --table of their own: {_listed(moved)}"
            )
    tables = (table for side in (old, new) for table in side.values() if table.name in chosen)
    if unlogged := {each.name for table in tables for each in table.tree if each.unlogged}:
        notices.append(f"unlogged tables have no history, and are skipped: {_listed(unlogged)}")
    others = set() if typed else {name for each in sides for name in engine.other_databases(each)}
    if others:
        notices.append(f"only one database is compared; use --database for {_listed(others)}")
    if chosen <= unlogged and (unlogged or (others and not sides[0].only_database)):
        raise CommandFailed(f"there is no table to compare: {'; '.join(notices)}")
    for each in notices:
        notice(printable(each))
    return chosen - unlogged, notices


def with_children(names: set[TableName], tables: Mapping[TableName, Table]) -> set[TableName]:
    """Add the tables that inherit from these, because a statement on a parent changes their rows too."""
    while children := {name for name, each in tables.items() if names.intersection(each.parents)} - names:
        names = names | children
    return names


def _listed(names: Collection[object]) -> str:
    return ", ".join(sorted(map(str, names)))
