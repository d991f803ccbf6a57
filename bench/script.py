"""What all measurements with a Sixfold cluster of their own have in common: options, report, and how they end.

The report goes to standard output, everything else to standard error: `make bench > bench/results.md` keeps it.
"""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

import psycopg
import pymysql

from bench.commands import catch_interrupts, work_folder
from bench.errors import BenchFailed
from bench.machine import description
from bench.side import PROGRAMS
from bench.sixfold_side import BASE_PORT
from bench.tables import TextTable


def say(what: str) -> None:
    """Tell how far the measurement is."""
    print(what, file=sys.stderr, flush=True)


def parser_of(program: str, about: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f"python -m {program}", description=about, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--base-port", type=int, default=BASE_PORT, help="of Sixfold (default %(default)s)")
    parser.add_argument(
        "--dir",
        type=Path,
        default=Path("/var/tmp"),
        help="for the data; every user may enter it (default %(default)s)",
    )
    return parser


def report(
    title: str,
    table: TextTable,
    folder: Path,
    measure: Callable[[Path], None],
    server: Callable[[], Path] = lambda: PROGRAMS / "postgres",
) -> int:
    """Let `measure` fill the table, and print it. Returns the program's exit status.

    What is known is also printed when the measurement ends early. `server` finds the engine's program.
    """
    catch_interrupts()
    try:
        about = description(server())
        with work_folder(folder.absolute()) as work:
            measure(work)
        return 0
    except (BenchFailed, psycopg.Error, pymysql.Error, OSError) as error:
        say(f"bench: {' '.join(str(error).split())}")
        return 1
    except KeyboardInterrupt:
        say("bench: interrupted; everything is stopped")
        return 130
    finally:
        if table.rows:
            print(f"# {title}\n\n{about}\n{table}", end="")
