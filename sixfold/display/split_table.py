"""A table that stays readable on a narrow terminal, where rich would cut its cells short."""

from collections.abc import Iterator, Sequence
from typing import Final

from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Column, Table

_GAP: Final = 2
"""A cell's padding and the space between two columns."""

_PROSE_WIDTH: Final = 30
"""A column of sentences may wrap at this width."""


class SplitTable(Table):
    """If its columns do not fit on the terminal, it prints several tables that each repeat the first column."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        unlimited = options.update_width(options.max_width + 1)
        if not console.is_terminal or console.measure(self, options=unlimited).maximum <= options.max_width:
            yield from super().__rich_console__(console, options)
            return
        widths = [_needed_width(console, column) for column in self.columns]
        parts = [self._part(indexes, widths) for indexes in _split(widths, options.max_width)]
        parts = [parts[0], *(part for part in parts[1:] if part.rows)]
        parts[-1].caption = self.caption
        yield from parts

    def _part(self, indexes: Sequence[int], widths: Sequence[int]) -> Table:
        """Return the table of these columns. Only the first part has the rows that are empty in them."""
        part = Table(box=self.box, padding=(0, 1, 0, 0))
        for index in indexes:
            width = widths[index] if widths[index] < _PROSE_WIDTH else None
            part.add_column(self.columns[index].header, width=width, overflow="fold")
        for row in zip(*(self.columns[index].cells for index in indexes), strict=True):
            if 1 in indexes or any(row[1:]):
                part.add_row(*row)
        return part


def _needed_width(console: Console, column: Column) -> int:
    cells = [console.measure(cell) for cell in column.cells]
    words = [console.measure(column.header).minimum, *(cell.minimum for cell in cells)]
    return max([*words, *(min(cell.maximum, _PROSE_WIDTH) for cell in cells)])


def _split(widths: Sequence[int], room: int) -> Iterator[list[int]]:
    """Yield the indexes of each part's columns."""
    part = [0]
    for index in range(1, len(widths)):
        if len(part) > 1 and sum(widths[each] + _GAP for each in (*part, index)) >= room:
            yield part
            part = [0]
        part.append(index)
    yield part
