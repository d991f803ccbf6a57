"""The console that commands print to, and the formatting of tables, counts and sizes."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import typer
from rich import box
from rich.console import Console
from rich.table import Table

console: Final = Console(highlight=False)
if not console.is_terminal:
    console.width = 160  # a pipe has no width, and 80 columns would truncate addresses that scripts need


_ITEMS_SHOWN_MAX: Final = 10
_INTERRUPTED: Final = 130
"""The conventional exit status after Ctrl-C."""


def print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        console.out(line)


@contextmanager
def on_interrupt(message: str) -> Iterator[None]:
    """After Ctrl-C in the block, print the message and exit."""
    try:
        yield
    except KeyboardInterrupt:
        console.out(message)
        raise typer.Exit(_INTERRUPTED) from None


def new_table(*headings: str) -> Table:
    return Table(*headings, box=box.SIMPLE_HEAD)


def counted(number: int, thing: str) -> str:
    """Format a count, as in "1 node" or "2 nodes"."""
    return f"{number} {thing}{'' if number == 1 else 's'}"


def size_text(size: int) -> str:
    """Format a size, as in "512 B" or "1.2 GiB"."""
    units = ("B", "KiB", "MiB", "GiB", "TiB")
    power = min(max(size, 1).bit_length() - 1, 10 * len(units) - 1) // 10
    return f"{size} B" if power == 0 else f"{size / (1 << 10 * power):.1f} {units[power]}"


def some_of(items: Sequence[str], separator: str = ", ") -> str:
    """List the first items, and count the others."""
    more = len(items) - _ITEMS_SHOWN_MAX
    return separator.join(items[:_ITEMS_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")
