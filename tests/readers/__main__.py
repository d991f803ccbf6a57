"""Compares readers and a secondary region with their writer, under random statements and restarts.

python -m tests.readers --engine mysql --minutes 60
python -m tests.readers --seed 7 --minutes 0
"""

import argparse
import random
import shutil
import sys
import time
import traceback
from itertools import count
from pathlib import Path
from tempfile import mkdtemp

from tests.harness.dialects import add_engine_option
from tests.harness.small_cache import add_small_cache_option
from tests.readers.differential import differential


def _passes(seed: int, options: argparse.Namespace) -> bool:
    folder = Path(mkdtemp(prefix="sixfold-readers-"))
    folder.chmod(0o755)  # root runs the engines as another user
    try:
        with differential(
            folder, options.engine, seed, secondary=not options.no_secondary, small_cache=options.small_cache
        ) as test:
            for number in range(options.rounds):
                event = test.random_event()
                print(f"{time.strftime('%X')} seed {seed}, round {number + 1}: {event}", flush=True)
                test.round(event)
    except Exception:
        print(f"{traceback.format_exc()}seed {seed}: FAILED; its data and logs are in {folder}", flush=True)
        return False
    print(f"statements: {dict(test.workload.statements)}\ncompared: {dict(test.compared)}")
    print(f"seed {seed}: ok, with {test.compared.total()} equal answers", flush=True)
    shutil.rmtree(folder)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.readers", description=__doc__.partition("\n")[0])
    add_engine_option(parser)
    add_small_cache_option(parser)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="the first seed")
    parser.add_argument("--minutes", type=float, default=60, help="default: 60; 0 runs one seed")
    parser.add_argument("--rounds", type=int, default=12, help="of each seed (default: 12)")
    parser.add_argument("--no-secondary", action="store_true", help="run without a secondary region")
    options = parser.parse_args()
    failed, deadline_s = [], time.monotonic() + 60 * options.minutes
    for seed in count(options.seed):
        if not _passes(seed, options):
            failed.append(seed)
        if time.monotonic() > deadline_s:
            sys.exit(f"These seeds failed: {failed}" if failed else 0)


if __name__ == "__main__":
    main()
