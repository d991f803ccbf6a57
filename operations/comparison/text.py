"""Changed tables and rows, as `diff` and `undo` print them."""

from collections.abc import Collection, Sequence
from dataclasses import asdict
from typing import Any

from operations.comparison.compare import RowChange, TableDifference
from operations.comparison.tables import Row, Table, Value


def printable(text: str) -> str:
    """Escape control characters, so that data cannot act on the terminal."""
    return (
        text
        if text.isprintable()
        else "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)
    )


def _value_text(value: Value, width: int | None = None) -> str:
    if value is None:
        return "NULL"
    return repr(value[:width]) + ("..." if width and len(value) > width else "")


def describe_row(table: Table, row: Row, names: Collection[str], width: int | None = None) -> str:
    """Format the named columns, as in "public.orders (id = '7')"."""
    values = zip(table.names, row.values, strict=True)
    shown = ", ".join(f"{name} = {_value_text(value, width)}" for name, value in values if name in names)
    return printable(f"{table.name} ({shown})")


def change_line(table: Table, change: RowChange, width: int | None = None) -> str:
    """`width` limits each value."""
    if change.old and change.new:
        changed = (
            f"{name} {_value_text(old, width)} -> {_value_text(new, width)}"
            for name, old, new in zip(table.names, change.old.values, change.new.values, strict=True)
            if old != new
        )
        return f"~ {describe_row(table, change.new, table.key, width)}: {printable(', '.join(changed))}"
    times = f", {change.copies} times" if change.copies > 1 else ""
    return f"{'+' if change.new else '-'} {describe_row(table, change.row, table.names, width)}{times}"


def change_json(table: Table, change: RowChange) -> dict[str, Any]:
    old, new = (row and dict(zip(table.names, row.values, strict=True)) for row in (change.old, change.new))
    return {
        "schema": table.name.schema,
        "table": table.name.name,
        "old": old,
        "new": new,
        "copies": change.copies,
    }


def summary_lines(differences: Sequence[TableDifference]) -> list[str]:
    names = [printable(str(each.name)) for each in differences]
    width = max(map(len, names), default=0)
    return [f"{name:{width}}  {each.summary}" for name, each in zip(names, differences, strict=True)]


def difference_json(difference: TableDifference) -> dict[str, Any]:
    fields = asdict(difference)
    schema, table = fields.pop("name")
    return {"schema": schema, "table": table, **fields}
