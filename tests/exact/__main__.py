"""Runs generated databases through Sixfold's commands for a given time, and prints the seeds that fail.

    python -m tests.exact --engine postgres --seconds 3600
    python -m tests.exact --engine postgres --scenario history --seed 17 --seconds 0

Each module ENGINE*_seeds.py in this folder has a dictionary SCENARIOS. Its values are context managers that take a
temporary folder, and yield a function that runs one seed.
"""

import argparse
import random
import shutil
import sys
import time
import traceback
from importlib import import_module
from itertools import count
from pathlib import Path
from tempfile import mkdtemp


def _scenarios(engine: str) -> dict:
    files = sorted(Path(__file__).parent.glob(f"{engine}*_seeds.py"))
    return {
        name: it for each in files for name, it in import_module(f"tests.exact.{each.stem}").SCENARIOS.items()
    }


def _failures(name: str, scenario, first: int, seconds: float) -> int:
    failures, deadline_s = 0, time.monotonic() + seconds
    folder = Path(mkdtemp(prefix="sixfold-exact-"))
    folder.chmod(0o755)  # root runs the engines as another user
    with scenario(folder) as run:
        for seed in count(first):
            try:
                run(seed)
                print(f"{name}, seed {seed}: ok", flush=True)
            except Exception:
                failures += 1
                print(f"{traceback.format_exc()}{name}, seed {seed}: FAILED; see {folder}", flush=True)
            if time.monotonic() > deadline_s:
                break
    if not failures:
        shutil.rmtree(folder)
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.exact", description=__doc__.partition("\n")[0])
    parser.add_argument("--engine", choices=("postgres", "mysql"), default="postgres")
    parser.add_argument("--scenario", action="append", help="only this scenario; may be repeated")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="the first seed (default: a random one)"
    )
    parser.add_argument(
        "--seconds", type=float, default=600, help="the time for all scenarios; 0 runs one seed"
    )
    options = parser.parse_args()
    scenarios = _scenarios(options.engine)
    names = options.scenario or list(scenarios)
    if not names or not set(names) <= set(scenarios):
        parser.error(f"the scenarios of {options.engine} are: {', '.join(scenarios)}")
    failures = sum(
        _failures(each, scenarios[each], options.seed, options.seconds / len(names)) for each in names
    )
    sys.exit(f"{failures} seeds failed" if failures else 0)


if __name__ == "__main__":
    main()
