"""Refuses the schema changes that an undo can neither reverse nor keep, in the span or after it."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from cluster.engines.table_name import TableName
from operations.comparison.compare import TableDifference
from operations.comparison.tables import Table, TableReader
from operations.errors import CommandFailed

_OTHER_TABLES: Final = "choose other tables with --table"


def copy_advice(table: TableName) -> str:
    return f"`sixfold restore-table {table} --at TIME --as NAME` copies the old table beside it"


def check_reversible(
    old: TableReader,
    new: TableReader,
    live: Mapping[TableName, Table],
    differences: Sequence[TableDifference],
) -> None:
    """Raises CommandFailed unless the script can reverse the differences."""
    changed = {each.name for each in differences if each.rows_differ and not each.only_in}
    if changed:
        _check_moved_rows(old, new, changed)
    if any(each.only_in for each in differences):
        _check_renames(old, new, live, {each.name for each in differences if each.only_in})
    before, after = old.tables(), new.tables()
    for each in differences:
        if each.only_in == "new" and each.name in live:
            raise CommandFailed(
                f"{each.name} was created in that span, and undo drops nothing. Drop it and repeat the undo, or"
                f" {_OTHER_TABLES}"
            )
        if each.columns_differ:
            _check_columns(before[each.name], after[each.name], live.get(each.name))
    for name in sorted(changed):
        _check_partitions(old, new, before[name], after[name], live_table(live, name))


def live_table(live: Mapping[TableName, Table], name: TableName) -> Table:
    if name not in live:
        raise CommandFailed(
            f"{name} was dropped or renamed after that span. Undo that or rename it back first, or {_OTHER_TABLES}"
        )
    return live[name]


def check_live_columns(table: Table, live: Table, may_lack: Collection[str]) -> None:
    """Raises CommandFailed unless the live table has the key and the columns of the old rows. It may have more."""
    present = {each.name: each for each in live.columns}
    for column in table.columns:
        if column.name not in present and column.name not in may_lack:
            raise CommandFailed(
                f"the column {column.name} of {table.name} was dropped or renamed after that span. Undo that or"
                f" rename it back first, or {_OTHER_TABLES}"
            )
        if present.get(column.name, column) != column:
            raise CommandFailed(
                f"the column {column.name} of {table.name} has been redefined since. Change it back to"
                f" {column.type} first, or {_OTHER_TABLES}. {copy_advice(table.name)}"
            )
    if set(live.key) != set(table.key):
        raise CommandFailed(
            f"{table.name} no longer has the key that it had, so its rows cannot be matched: {_OTHER_TABLES}."
            f" {copy_advice(table.name)}"
        )


def _check_columns(before: Table, after: Table, live: Table | None) -> None:
    types = {each.name: each.type for each in before.columns}
    for name, type, _ in after.columns:
        if name not in types and live and name in live.names:
            raise CommandFailed(
                f"the column {name} of {before.name} was added or got its name in that span, and undo neither drops"
                f" nor renames. Drop it or rename it back, and repeat the undo. Or {_OTHER_TABLES}"
            )
        if types.get(name, type) != type:
            raise CommandFailed(
                f"the type of the column {name} of {before.name} changed from {types[name]} to {type} in that span,"
                f" which undo does not reverse: {_OTHER_TABLES}. {copy_advice(before.name)}"
            )
    lost = [each.name for each in before.columns if each.name not in after.names and not each.generated]
    if lost and (not before.key or set(before.key) != set(after.key)):
        raise CommandFailed(
            f"{before.name} has no key that lasted through that span, so the values of {', '.join(lost)} cannot be"
            f" matched with its rows: {_OTHER_TABLES}. {copy_advice(before.name)}"
        )


def moved_tables(old: TableReader, new: TableReader) -> list[tuple[TableName, TableName]]:
    """Return the pairs of tables between which rows moved with their storage."""
    before, after = old.storage(), new.storage()
    return sorted({(before[id], after[id]) for id in before.keys() & after.keys() if before[id] != after[id]})


def _check_renames(
    old: TableReader, new: TableReader, live: Collection[TableName], one_sided: Collection[TableName]
) -> None:
    """A renamed table looks dropped under one name, and created under the other."""
    for source, target in moved_tables(old, new):
        if (source in one_sided or target in one_sided) and (source not in live or target in live):
            raise CommandFailed(
                f"rows of {source} became rows of {target} in that span, because a table was renamed, attached or"
                f" detached. Reverse that with ALTER TABLE, and repeat the undo. Or {_OTHER_TABLES}"
            )


def _check_moved_rows(old: TableReader, new: TableReader, changed: Collection[TableName]) -> None:
    """Rows that moved with their storage look deleted in one table, and inserted in another.

    An undo of only one of the two would lose or duplicate them.
    """
    for source, target in moved_tables(old, new):
        if (source in changed) != (target in changed):
            raise CommandFailed(
                f"rows of {source} became rows of {target} in that span, because a partition was attached,"
                " detached or exchanged, or a table was renamed. An undo would lose or duplicate them. Choose a"
                " span or tables without that change, or copy the old rows with `sixfold restore-table --as`"
            )


def _check_partitions(old: TableReader, new: TableReader, before: Table, after: Table, live: Table) -> None:
    """Verify that each partition whose rows have changed has a history, and still exists."""
    later = {each.bounds: each for each in after.partitions}
    present = {each.bounds for each in live.tree}
    unlogged = [{it.name for it in table.partitions if it.unlogged} for table in (before, after)]
    if unlogged[0] != unlogged[1]:
        raise CommandFailed(
            f"the partition {min(unlogged[0] ^ unlogged[1])} is unlogged at one end of that span, so its rows have"
            " no history. Choose another span, or other tables with --table"
        )
    for each in before.partitions:
        if each.bounds in present:
            continue
        same = later.get(each.bounds)
        rows_after = new.checksums(replace(same, columns=each.columns, key=each.key)) if same else {}
        if old.checksums(each) != rows_after:
            raise CommandFailed(
                f"rows of {before.name} were in its partition {each.name}, which was dropped, detached or given"
                f" other bounds. Attach it as it was, or bring it back with `sixfold restore-table {each.name}`."
                " Then --skip-changed undoes the other rows"
            )
