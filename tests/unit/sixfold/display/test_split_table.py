import io

import pytest
from rich.console import Console

from sixfold.display.output import new_table

HEADINGS = ("instance", "role", "version", "SQL", "connections", "WAL since checkpoint", "since", "")
ROWS = (
    ("db1", "writer", "17.10", "127.0.0.11:5440", "12", "14.2 MiB", "2027-01-05 03:16:42", ""),
    ("db2", "secondary", "17.10+postgis", "172.28.2.12:5481", "0", "352 B", "2027-01-05 03:16:50", ""),
)
REASON = "no other node has room for 3 of its segments, and the disk of this one is saturated"


def lines(width, *, terminal=True, rows=ROWS):
    table = new_table(*HEADINGS)
    table.caption = "2 of 9"
    for row in rows:
        table.add_row(*row)
    console = Console(file=io.StringIO(), width=width, height=24, force_terminal=terminal, color_system=None)
    console.print(table)
    return console.file.getvalue().splitlines()


@pytest.mark.parametrize("width", range(40, 130))
def test_each_cell_is_whole_and_on_a_line_with_its_name(width):
    printed = lines(width)
    for name, *cells in ROWS:
        for cell in cells:
            assert any(name in line and cell in line for line in printed), "\n".join(printed)
    assert max(map(len, printed)) <= width
    assert sum("2 of 9" in line for line in printed) == 1


def test_a_sentence_wraps_and_loses_no_word():
    printed = lines(80, rows=[*ROWS, ("db3", *[""] * 6, REASON)])
    assert REASON in " ".join(" ".join(printed).split())


def test_a_row_is_not_repeated_without_cells():
    assert sum("db3" in line for line in lines(60, rows=[*ROWS, ("db3",)])) == 1


def test_a_table_that_fits_is_the_same_as_in_a_pipe():
    assert lines(160) == lines(160, terminal=False)


def test_a_pipe_gets_one_table():
    assert sum("db1" in line for line in lines(80, terminal=False)) == 1
