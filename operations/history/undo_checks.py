"""Refuses the undo of a span in which a schema change added or removed rows, because undo changes only rows."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from cluster.engines.table_name import TableName
from operations.comparison.compare import TableDifference
from operations.comparison.tables import Table, TableReader
from operations.errors import CommandFailed

USE_RESTORE_TABLE: Final = "Bring it back with `sixfold restore-table`, or choose other tables with --table"


def check_reversible(
    old: TableReader,
    new: TableReader,
    live: Mapping[TableName, Table],
    differences: Sequence[TableDifference],
) -> None:
    """Raises CommandFailed unless INSERT, UPDATE and DELETE reverse the differences."""
    changed = {each.name for each in differences if each.rows_differ and not each.only_in}
    if changed:
        _check_moved_rows(old, new, changed)
    for each in differences:
        if each.only_in == "old":
            raise CommandFailed(f"{each.name} was dropped or renamed in that span. {USE_RESTORE_TABLE}")
        if each.only_in == "new":
            raise CommandFailed(
                f"{each.name} was created in that span, and undo changes only rows. Choose other tables"
                " with --table"
            )
        if each.columns_differ:
            raise CommandFailed(f"the columns of {each.name} changed in that span. {USE_RESTORE_TABLE}")
    before, after = old.tables(), new.tables()
    for name in sorted(changed):
        _check_partitions(old, new, before[name], after[name], live[name])


def _check_moved_rows(old: TableReader, new: TableReader, changed: Collection[TableName]) -> None:
    """Rows that moved with their storage look deleted in one table, and inserted in another.

    An undo of only one of the two would lose or duplicate them.
    """
    before, after = old.storage(), new.storage()
    for source, target in sorted({(before[id], after[id]) for id in before.keys() & after.keys()}):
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
