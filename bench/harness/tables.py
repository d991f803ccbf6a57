"""A table of text that reads well in a terminal and is Markdown."""

import re
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class TextTable:
    """A table with text in its first column, and figures in the others. Columns without any value are omitted."""

    columns: tuple[str, ...]
    rows: list[tuple[str, ...]] = field(default_factory=list)

    def add(self, *cells: str) -> None:
        assert len(cells) == len(self.columns)
        self.rows.append(cells)

    def __str__(self) -> str:
        columns = [cells for cells in zip(self.columns, *self.rows, strict=True) if any(cells[1:])]
        widths = [max(map(len, cells)) for cells in columns]
        rule = tuple("-" * (width - 1) + ("-" if at == 0 else ":") for at, width in enumerate(widths))
        head, *rows = zip(*columns, strict=True)
        return "".join(_line(cells, widths) for cells in (head, rule, *rows))

    def compact(self) -> str:
        """Return the table without the alignment, which only a terminal needs."""
        return re.sub(r"-{4,}", "---", re.sub(r" {2,}", " ", str(self)))


def rows_of(text: str, first_column: str) -> list[dict[str, str]]:
    """Parse the table that begins with this column. Return no rows if the text has no such table."""
    for table in re.findall(r"(?:^\|.*\n?)+", text, re.MULTILINE):
        head, _rule, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        if head[0] == first_column:
            return [dict(zip(head, row, strict=True)) for row in rows]
    return []


def _line(cells: tuple[str, ...], widths: list[int]) -> str:
    padded = [
        cell.rjust(width) if at else cell.ljust(width)
        for at, (cell, width) in enumerate(zip(cells, widths, strict=True))
    ]
    return f"| {' | '.join(padded)} |\n"
