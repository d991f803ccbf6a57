"""Starts an engine from the commits of a recorded history, and compares each result with what was acknowledged.

python -m tests.crash_points                                     MySQL, from every commit of every phase
python -m tests.crash_points --engine-version 8.0 --share 0.2    a random fifth of them
python -m tests.crash_points --engine postgres --secondary       the volume of a secondary region
python -m tests.crash_points --phases indexes --without index-rule    must fail
python -m tests.crash_points --replay /tmp/sixfold-crash-x/17.pickle  the volume that a failure has kept
"""

import argparse
import asyncio
import random
import shutil
import subprocess
import tempfile
import traceback
from pathlib import Path

import uvloop

from db_instance.mount.mounting import enter_own_namespace
from native import has
from runtime.programs import package_of
from tests.crash_points import mysql_history, postgres_history
from tests.crash_points.crash_point import CrashPoint, load
from tests.crash_points.recording import RecordingStore

_ENGINES = {"mysql": mysql_history, "postgres": postgres_history}


async def _run(options: argparse.Namespace, programs: Path, folder: Path) -> int:
    engine, store, phases = _ENGINES[options.engine], RecordingStore(), {}
    async with engine.recorded(options, programs, folder, store) as history:
        before = store.log.redo.fingerprinted_pages
        for name in options.phases or engine.PHASES:
            first = len(store.commits) + 1
            await engine.PHASES[name](history)
            phases |= dict.fromkeys(range(first, len(store.commits) + 1), name)
            print(f"{name}: commits {first} to {len(store.commits)}", flush=True)
    differences = store.log.redo.fingerprinted_pages - before
    print(f"{differences} pages of these commits were logged from fingerprints", flush=True)
    assert differences or options.phases or not has(), "the history has not used fingerprints"
    wanted = [number for number in phases if store.commits[number - 1].overtakes or not options.overtaking]
    chosen = set(random.Random(options.seed).sample(wanted, max(1, round(options.share * len(wanted)))))
    pages, slots, failures = {}, asyncio.Semaphore(options.jobs), []

    async def judge(point: CrashPoint) -> None:
        try:
            await point.check(folder / str(point.number))
        except Exception as error:
            if not options.without:  # a replay would lack the planted bug
                point.save(file := folder / f"{point.number}.pickle")
                file.with_suffix(".txt").write_text(traceback.format_exc())
                print(
                    f"Replay commit {point.number} with: python -m tests.crash_points --replay {file}",
                    flush=True,
                )
            if not isinstance(error, AssertionError):
                raise
            failures.append(point.number)
            print(f"FAILED: commit {point.number}, in {phases[point.number]}: {error}", flush=True)
        else:
            await asyncio.to_thread(shutil.rmtree, folder / str(point.number))
        slots.release()

    async with asyncio.TaskGroup() as judges:
        for number, commit in enumerate(store.commits, 1):
            pages.update(commit.pages)
            if number in chosen and await slots.acquire():
                if failures and not options.keep_going:
                    break
                point = CrashPoint(
                    number, dict(pages), store.size_pages, history.judge_of(number), history.ledger
                )
                judges.create_task(judge(point))
    if not failures:
        print(f"Checked {len(chosen)} of {len(phases)} commits without a failure")
    return 1 if failures else 0


def _new_folder() -> Path:
    folder = Path(tempfile.mkdtemp(prefix="sixfold-crash-"))
    print(f"A failure leaves its logs and its volume in {folder}", flush=True)
    return folder


def _replay(point: CrashPoint) -> int:
    enter_own_namespace()
    folder = _new_folder()
    uvloop.run(point.check(folder / str(point.number)))
    shutil.rmtree(folder)
    print(f"Checked commit {point.number} without a failure")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    phases = "; ".join(f"{name}: {', '.join(each.PHASES)}" for name, each in _ENGINES.items())
    rules = [rule for each in _ENGINES.values() for rule in each.RULES]
    parser.add_argument("--engine", choices=_ENGINES, default="mysql")
    parser.add_argument("--engine-version", default="", help="a series of the engine")
    parser.add_argument("--phases", nargs="+", default=[], help=phases)
    parser.add_argument("--secondary", action="store_true", help="PostgreSQL: record a secondary region")
    parser.add_argument(
        "--overtaking",
        action="store_true",
        help="only the commits that overtake pages, or that lie in a forced race of PostgreSQL",
    )
    parser.add_argument("--share", type=float, default=1.0, help="of the commits, from 0 to 1")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="chooses that share")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="check only this kept commit")
    parser.add_argument("--without", choices=rules, help="plant a bug")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    parser.add_argument("--jobs", type=int, default=3, help="servers at a time (default %(default)s)")
    options = parser.parse_args()
    if options.replay:
        return _replay(load(options.replay))
    engine = _ENGINES[options.engine]
    if unknown := {*options.phases, options.without} - {*engine.PHASES, *engine.RULES, None}:
        parser.error(f"{options.engine} has no phase or rule {unknown.pop()}")
    package = package_of(options.engine, options.engine_version)
    subprocess.run(package.fetch_command(), check=True)
    enter_own_namespace()
    folder = _new_folder()
    print(f"The seed is {options.seed}", flush=True)
    status = uvloop.run(_run(options, package.installed / "bin", folder))
    if not status or options.without:
        shutil.rmtree(folder)
    return status


if __name__ == "__main__":
    raise SystemExit(main())
