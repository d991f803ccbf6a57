"""The console that commands print to, and the formatting of tables, counts and sizes."""

import json
import os
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, redirect_stdout
from typing import Final

import typer
from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from clients.reporting import set_listener
from cluster.errors import CommandFailed
from sixfold.display.split_table import SplitTable
from sixfold.display.terminal import Terminal

console: Final = Console(highlight=False)
if not console.is_terminal:
    console.width = 160  # a pipe has no width, and 80 columns would truncate addresses that scripts need
set_listener(Terminal(console))


_UNCUT_WIDTH: Final = 10_000

_INTERRUPTED: Final = 130
"""The conventional exit status after Ctrl-C."""


def print_lines(lines: Iterable[str]) -> None:
    for line in lines:
        console.out(line)


def print_progress(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def print_warnings(warnings: Sequence[str], result: dict[str, object] | None = None) -> None:
    """Print warnings on standard error. If there are any, also add them to a command's JSON result."""
    for each in warnings:
        print_progress(f"Warning: {_inert(each)}.")
    if warnings and result is not None:
        result["warnings"] = list(warnings)


def print_json(result: object) -> None:
    print(json.dumps(result), flush=True)


def text_output(*, as_json: bool) -> AbstractContextManager[object]:
    """With --json, the text that a command prints in this block goes to standard error."""
    return redirect_stdout(sys.stderr) if as_json else nullcontext()


@contextmanager
def json_result(as_json: bool, /, **fields: object) -> Iterator[dict[str, object]]:
    """Yield the fields of a command's result. With --json, they are printed after the block, whose text goes to
    standard error.
    """
    with text_output(as_json=as_json):
        yield fields
    if as_json:
        print_json(fields)


def can_ask() -> bool:
    return os.isatty(0) and os.isatty(1)


def confirm(loss: str, *, yes: bool) -> None:
    """On a terminal, say what will be lost, and ask whether to continue. Raises CommandFailed if not."""
    if not yes and can_ask() and not typer.confirm(f"{loss} Continue?", err=True):
        raise CommandFailed("cancelled; nothing was changed")


@contextmanager
def on_interrupt(message: str) -> Iterator[None]:
    """After Ctrl-C in the block, print the message and exit."""
    try:
        yield
    except KeyboardInterrupt:
        console.out(message)
        raise typer.Exit(_INTERRUPTED) from None


def new_table(*headings: str) -> Table:
    return SplitTable(*headings, box=box.SIMPLE_HEAD)


def size_text(size: int) -> str:
    """Format a size, as in "512 B" or "1.2 GiB"."""
    units = ("B", "KiB", "MiB", "GiB", "TiB")
    power = min(max(size, 1).bit_length() - 1, 10 * len(units) - 1) // 10
    return f"{size} B" if power == 0 else f"{size / (1 << 10 * power):.1f} {units[power]}"


def text_table(headings: Iterable[str], rows: Iterable[Iterable[str]]) -> Table:
    """Build a table of users' text, in which neither markup nor a terminal's control characters take effect."""
    table = new_table(*headings)
    for column in table.columns:
        column.overflow = "fold"
    for row in rows:
        table.add_row(*(Text(_inert(cell)) for cell in row))
    return table


def print_uncut(table: Table) -> None:
    """Print a table. In a pipe it is as wide as its cells need, because scripts read them."""
    (console if console.is_terminal else Console(highlight=False, width=_UNCUT_WIDTH)).print(table)


def print_fields(fields: Mapping[str, str]) -> None:
    """Print a name and its value on each line, and leave out empty values."""
    width = max(map(len, fields))
    print_lines(f"{name:{width}}  {_inert(value)}" for name, value in fields.items() if value)


def _inert(text: str) -> str:
    return "".join(each if each.isprintable() else "?" for each in text)
