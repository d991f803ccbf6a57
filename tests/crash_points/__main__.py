"""Starts MySQL from the commits of a recorded history, and compares each result with what was acknowledged.

python -m tests.crash_points                                     every commit of every phase
python -m tests.crash_points --engine-version 8.0 --share 0.2    a random fifth of them
python -m tests.crash_points --phases indexes --without index-rule    must fail
"""

import argparse
import asyncio
import random
import shutil
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path

import uvloop

from db_instance.engines.mysql.binaries import MysqlBinaries, find_binaries
from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.engines.programs import package_of
from db_instance.mount.mounting import enter_own_namespace
from db_instance.scratch import MemoryStore
from tests.crash_points.history import PHASES, History
from tests.crash_points.judge import recovered_state
from tests.crash_points.ledger import Ledger
from tests.crash_points.recording import Commit, RecordingStore, export, recorded_server

_HEADER_RULE, _INDEX_RULE = "header-rule", "index-rule"


async def _record(
    settings: argparse.Namespace, binaries: MysqlBinaries, folder: Path
) -> tuple[list[Commit], dict[int, str], Ledger]:
    """Return all commits, the phase of each by its number from 1, and the ledger."""
    store, phases = RecordingStore(), {}
    names = FILE_NAMES._replace(log_header_bytes=0) if settings.without == _HEADER_RULE else FILE_NAMES
    async with recorded_server(folder, binaries, store, names) as (engine, files):
        history = History(engine, files, store)
        with closing(history.session), closing(history.other):
            await history.set_up()
            await files.sync_all()
            if settings.without == _INDEX_RULE:
                files.tree.order.indexes.built_below = 2**48
            for name in settings.phases:
                first = len(store.commits) + 1
                await PHASES[name](history)
                phases |= dict.fromkeys(range(first, len(store.commits) + 1), name)
                overtaking = [each.overtakes for each in store.commits[first - 1 :]]
                print(
                    f"{name}: {len(overtaking)} commits, of which {sum(overtaking)} overtake pages",
                    flush=True,
                )
    return store.commits, phases, history.ledger


async def _run(settings: argparse.Namespace, binaries: MysqlBinaries, folder: Path) -> int:
    commits, phases, ledger = await _record(settings, binaries, folder)
    wanted = [number for number in phases if commits[number - 1].overtakes or not settings.overtaking]
    chosen = set(random.sample(wanted, max(1, round(settings.share * len(wanted)))))
    volume, slots, failures = MemoryStore(), asyncio.Semaphore(settings.jobs), []

    async def judge(number: int, data: Path) -> None:
        try:
            ledger.check(number, await recovered_state(binaries, data))
        except AssertionError as error:
            failures.append(number)
            print(f"FAILED: commit {number}, in {phases[number]}: {error}", flush=True)
        else:
            shutil.rmtree(data)
        slots.release()

    async with asyncio.TaskGroup() as judges:
        for number, commit in enumerate(commits, 1):
            volume.commit(commit.pages)
            if number in chosen and await slots.acquire() and not failures:
                export(volume, data := folder / str(number))
                judges.create_task(judge(number, data))
            if failures:
                break
    if not failures:
        print(f"MySQL {binaries.version} has recovered from {len(chosen)} of {len(phases)} commits")
    return 1 if failures else 0


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--engine-version", default="", help="a series of MySQL")
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=list(PHASES))
    parser.add_argument("--overtaking", action="store_true", help="only the commits that overtake pages")
    parser.add_argument("--share", type=float, default=1.0, help="of the commits, from 0 to 1")
    parser.add_argument("--without", choices=(_HEADER_RULE, _INDEX_RULE), help="plant a bug")
    parser.add_argument("--jobs", type=int, default=3, help="servers at a time (default %(default)s)")
    settings = parser.parse_args()
    package = package_of("mysql", settings.engine_version)
    subprocess.run(package.fetch_command(), check=True)
    enter_own_namespace()
    folder = Path(tempfile.mkdtemp(prefix="sixfold-crash-"))
    status = uvloop.run(_run(settings, find_binaries(package.installed / "bin"), folder))
    if status and not settings.without:
        print(f"The files and logs are in {folder}")
    else:
        shutil.rmtree(folder)
    return status


if __name__ == "__main__":
    raise SystemExit(main())
