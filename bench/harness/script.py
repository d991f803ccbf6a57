"""What the benchmark scripts have in common: options, the report, and the exit status.

The report goes to standard output and to bench/results/, and progress goes to standard error.
"""

import argparse
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

import psycopg
import pymysql

from bench.databases.peers import Peer, chosen_peers
from bench.databases.side import PROGRAMS
from bench.databases.sixfold_side import BASE_PORT
from bench.harness.commands import catch_interrupts, work_folder
from bench.harness.errors import BenchFailed
from bench.harness.machine import check_idle, description, used_cores
from bench.harness.result_files import RESULTS, UNRECORDED, command_of
from bench.harness.tables import TextTable


def say(what: str) -> None:
    """Report progress."""
    print(what, file=sys.stderr, flush=True)


def parser_of(program: str, about: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f"python -m {program}",
        description=about,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--base-port", type=int, default=BASE_PORT, help="of Sixfold (default %(default)s)")
    parser.add_argument(
        "--dir",
        type=Path,
        default=Path("/var/tmp"),
        help="for the data; every user may enter it (default %(default)s)",
    )
    purpose = parser.add_mutually_exclusive_group()
    purpose.add_argument("--allow-busy", action="store_true", help="run even if other processes use the CPU")
    purpose.add_argument("--write", action="store_true", help="record the results in bench/results/")
    parser.set_defaults(program=program, before=None)
    return parser


def add_comparison_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of the scripts that compare Sixfold with a peer."""
    database = parser.add_mutually_exclusive_group()
    database.add_argument(
        "--sustained", action="store_true", help="a busy database, three times its buffers (the default)"
    )
    database.add_argument("--small", action="store_true", help="a database that fits in its buffers")
    parser.add_argument("--only", metavar="REGEX", default="", help="run the workloads whose name matches")
    parser.add_argument(
        "--peer", metavar="REGEX", default="", help="run the peers whose name matches; --small runs the first"
    )
    parser.add_argument("--seconds", type=positive, help="of each turn (default 300; 3 with --small)")
    parser.add_argument("--rounds", type=positive, help="of each workload (default 1; 5 with --small)")
    parser.add_argument("--before", type=Path, metavar="FOLDER", help="also measure this checkout of Sixfold")
    parser.add_argument(
        "--keep",
        type=Path,
        metavar="FOLDER",
        help="keep the filled databases there, and reuse them next time",
    )


def parse_comparison(
    parser: argparse.ArgumentParser,
    words: Sequence[str] | None,
    small: Mapping[str, int],
    quick: Mapping[str, int],
    peers: Sequence[Peer],
) -> argparse.Namespace:
    """Parse the options of a comparison, with the defaults of the chosen database.

    `small` has the defaults of the small database, and `quick` those of --quick. --quick, and an option that only
    the small database has, select it unless --sustained is given.
    """
    given, busy = parser.parse_args(words), {"seconds": 300, "rounds": 1, "scale": 100}
    implied = given.quick or any(getattr(given, name) for name in small.keys() - busy.keys())
    is_small = given.small or (implied and not given.sustained)
    parser.set_defaults(small=is_small, sustained=not is_small, **(small if is_small else busy))
    if not (chosen := chosen_peers(peers, given.peer, only_first=is_small)):
        parser.error(f"--peer matches none of these: {'; '.join(each.name for each in peers)}")
    parser.set_defaults(peers=chosen)
    if given.quick:
        parser.set_defaults(**quick)
    return parser.parse_args(words)


def matching(only: str, names: Iterable[str]) -> list[str]:
    """Return the workloads that --only selects. Raises BenchFailed if there are none."""
    known = list(names)
    if not (chosen := [name for name in known if re.search(only, name)]):
        raise BenchFailed(
            f"--only matches none of these: {'; '.join(known)}. The busy and the --small database have different workloads."
        )
    return chosen


def add_wait_option(parser: argparse.ArgumentParser) -> None:
    """Add the option of the scripts that measure a deployment without load.

    Storage nodes flush, compact and compress in bursts with long pauses, so an idle moment does not mark the end.
    """
    parser.add_argument(
        "--wait", type=positive, default=210, help="seconds for background work to end (default %(default)s)"
    )


def positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return number


def data_folder(keep: Path | None, temporary: Path, name: str) -> Path:
    """Return the directory of one configuration's databases. The engines run as other users, who must be able to
    enter it."""
    folder = (keep.absolute() if keep else temporary) / name
    for each in (folder.parent, folder):
        if not each.exists():
            each.mkdir()
            each.chmod(0o755)
    return folder


def report(
    sections: Mapping[str, Sequence[TextTable]],
    settings: argparse.Namespace,
    measure: Callable[[Path], None],
    server: Callable[[], Path] = lambda: PROGRAMS / "postgres",
) -> int:
    """Let `measure` fill the tables, print them, and save each section under its name. Return the exit status.

    Only a complete run with --write replaces recorded results. `server` finds the engine's program.
    """
    folder = RESULTS / UNRECORDED
    catch_interrupts()
    about = f"- Command: `{command_of(settings.program, sys.argv[1:])}`\n"
    try:
        if settings.write and settings.before:
            raise BenchFailed("the results describe only this checkout, so --write cannot record another one")
        if not settings.allow_busy:
            check_idle(used_cores())
        about += description(server())
        with work_folder(settings.dir.absolute()) as work:
            measure(work)
        if settings.write:
            folder = RESULTS
        return 0
    except (BenchFailed, psycopg.Error, pymysql.Error, OSError) as error:
        say(f"bench: {' '.join(str(error).split())}")
        return 1
    except KeyboardInterrupt:
        say("bench: interrupted; all processes have stopped")
        return 130
    finally:
        texts = _texts(about, sections)
        print(*texts.values(), sep="\n", end="", flush=True)
        _save(folder, texts)


def _texts(about: str, sections: Mapping[str, Sequence[TextTable]]) -> dict[str, str]:
    """Return the Markdown of each section that has results."""
    filled = {name: [str(table) for table in tables if table.rows] for name, tables in sections.items()}
    return {name: "\n".join([about, *tables]) for name, tables in filled.items() if tables}


def _save(folder: Path, texts: Mapping[str, str]) -> None:
    for name, text in texts.items():
        file = folder / f"{name}.md"
        try:
            folder.mkdir(exist_ok=True)
            file.write_text(text)
            say(f"wrote {file}")
        except OSError as error:  # for example, an earlier run as root owns the folder
            say(f"bench: cannot write {file}: {error.strerror}")
