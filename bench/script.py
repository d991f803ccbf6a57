"""What the benchmark scripts have in common: options, the report, and the exit status.

The report goes to standard output, and progress goes to standard error.
"""

import argparse
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import psycopg
import pymysql

from bench.commands import catch_interrupts, work_folder
from bench.errors import BenchFailed
from bench.machine import check_idle, description, used_cores
from bench.side import PROGRAMS
from bench.sixfold_side import BASE_PORT
from bench.tables import TextTable


def say(what: str) -> None:
    """Report progress."""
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
    parser.add_argument("--allow-busy", action="store_true", help="run even if other processes use the CPU")
    return parser


def add_comparison_options(parser: argparse.ArgumentParser) -> None:
    """Options of the scripts that compare Sixfold with a peer."""
    parser.add_argument("--only", metavar="REGEX", default="", help="run only workloads whose name matches")
    parser.add_argument("--seconds", type=positive, help="of each turn (default 3)")
    parser.add_argument("--rounds", type=positive, help="of each workload (default 5)")
    parser.add_argument("--before", type=Path, metavar="FOLDER", help="also measure this checkout of Sixfold")
    parser.add_argument(
        "--keep",
        type=Path,
        metavar="FOLDER",
        help="keep the filled databases there, and reuse them next time",
    )


def positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return number


def data_folder(keep: Path | None, temporary: Path, name: str) -> Path:
    """The folder of one configuration's databases. The engines run as other users, who must be able to enter it."""
    folder = (keep.absolute() if keep else temporary) / name
    for each in (folder.parent, folder):
        if not each.exists():
            each.mkdir()
            each.chmod(0o755)
    return folder


def report(
    title: str,
    tables: Sequence[TextTable],
    settings: argparse.Namespace,
    measure: Callable[[Path], None],
    server: Callable[[], Path] = lambda: PROGRAMS / "postgres",
) -> int:
    """Let `measure` fill the tables, and print them. Returns the program's exit status.

    Partial results are printed if the measurement stops early. `server` finds the engine's program.
    """
    catch_interrupts()
    try:
        if not settings.allow_busy:
            check_idle(used_cores())
        about = description(server())
        with work_folder(settings.dir.absolute()) as work:
            measure(work)
        return 0
    except (BenchFailed, psycopg.Error, pymysql.Error, OSError) as error:
        say(f"bench: {' '.join(str(error).split())}")
        return 1
    except KeyboardInterrupt:
        say("bench: interrupted; everything is stopped")
        return 130
    finally:
        if filled := [str(table) for table in tables if table.rows]:
            print(f"# {title}\n", about, *filled, sep="\n", end="")
