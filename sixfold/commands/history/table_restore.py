"""Brings one table back from a point in time."""

from collections.abc import Mapping
from dataclasses import asdict

from clients.reporting import notice
from cluster.engines.table_name import TableName
from cluster.errors import CommandFailed
from operations.comparison.coverage import all_tables
from operations.comparison.tables import Table
from operations.comparison.text import printable
from operations.history.past import Past, State
from operations.history.selection import find_table, with_children
from operations.text import some_of
from operations.times import format_time_us
from sixfold.display.output import console


def restore_table_from(
    past: Past, state: State, table: str, new_name: str | None, *, allow_empty: bool
) -> dict[str, object]:
    """Restore the table, print the result, and return it as the fields of --json."""
    writer = past.writer_of(state.source)
    with past.opened(state) as (clone,):
        with past.engine.reader(clone) as then, past.engine.reader(writer) as now:
            tables, taken = _with_partitions(all_tables(then)), _with_partitions(now.tables())
            found = tables[find_table(then.stored_name(table), tables, "at that time")]
            name = found.name._replace(name=now.stored_name(new_name or found.name.name))
        if name in taken:
            advice = "restore its rows and dropped columns with `sixfold undo`"
            if dropped := [str(each.name) for each in found.partitions if each.name not in taken]:
                advice = f"restore its dropped partitions by their names: {some_of(dropped)}"
            raise CommandFailed(f"{name} exists: choose another name with --as, or {advice}")
        notices = _unlogged_notices(found, tables, allow_empty=allow_empty)
        try:
            compared = past.engine.restore_table(clone, writer, found, name, notices.append)
        finally:
            for each in notices:
                notice(printable(each))
    copy = f" as {name}" if name != found.name else ""
    console.out(str(compared))
    console.out(f"Restored {found.name} from {format_time_us(clone.time_us)}{copy}.")
    return {
        "schema": name.schema,
        "table": name.name,
        "time_s": clone.time_us / 1e6,
        "compared": asdict(compared),
        "notices": notices,
    }


def _unlogged_notices(table: Table, tables: Mapping[TableName, Table], *, allow_empty: bool) -> list[str]:
    """Raises CommandFailed if the table or a descendant would return empty, unless the user accepts that."""
    restored = with_children({each.name for each in table.tree}, tables)
    unlogged = sorted(str(name) for name in restored if tables[name].unlogged)
    if unlogged and not allow_empty:
        raise CommandFailed(
            f"nothing was restored, because unlogged tables have no history: {printable(some_of(unlogged))}."
            " Add --allow-empty to restore them without their rows"
        )
    return [f"{name} is unlogged, so its rows have no history" for name in unlogged]


def _with_partitions(tables: Mapping[TableName, Table]) -> dict[TableName, Table]:
    return {each.name: each for table in tables.values() for each in table.tree}
