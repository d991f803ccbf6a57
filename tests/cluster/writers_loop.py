"""`python -m tests.cluster.writers_loop --rounds 20`: three writers under load, and their faults. Needs root.

In each round one member is killed, one is cut off, one is paused, and then every process is killed at once. The others
must continue, and each member must come back by itself. After each fault all members are compared with each other, and with
what the clients were told.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from functools import partial
from itertools import product
from pathlib import Path

from tests.cluster.multi_writer_cluster import MEMBERS, MultiWriterCluster
from tests.harness.ledger import until_acknowledged


@contextmanager
def killed(group, id, rng):
    """Kill the member's engine or its instance, or keep the instance down until the others have expelled it."""
    how = rng.choice(["mysqld", "instance", "for long"])
    if how == "for long":
        group.kill(id)
        yield
        group.start(id)
    else:
        os.kill(group.mysqld(id) if how == "mysqld" else group.pids()[id], signal.SIGKILL)
        yield


@contextmanager
def cut_off(group, id, rng):
    with group.cut_off(id):
        yield
        group.until(lambda: group.refuses_writes(id))


@contextmanager
def paused(group, id, rng):
    if rng.random() < 0.5:
        with group.engine_paused(id):
            yield
    else:
        group.pause(id)
        yield
        group.resume(id)


def lose_one(fault, group, rng):
    victim = rng.choice(MEMBERS)
    with fault(group, victim, rng):
        group.until(lambda: victim not in group.writing())
        group.until_expelled(victim)
        until_acknowledged(group.ledger, 20)
    group.until_all_write()


def lose_all(group, rng):
    group.kill_everything()
    group.up()


FAULTS = {
    "killed": partial(lose_one, killed),
    "cut off": partial(lose_one, cut_off),
    "paused": partial(lose_one, paused),
    "all killed": lose_all,
}


def run_rounds(group, rounds, faults, rest_s, rng):
    group.set_up()
    ledger, started = group.ledger, time.monotonic()
    for number, (name, fault) in product(range(1, rounds + 1), faults.items()):
        # At full speed some commits are at only one member when all die.
        with group.loaded(rng, 0.0 if fault is lose_all else rest_s):
            began = time.monotonic()
            fault(group, rng)
            for id in MEMBERS:
                group.write(id)
            took_s = time.monotonic() - began
        problems = group.problems()
        print(
            f"round {number}, {name}: all write after {took_s:.1f} s; {len(ledger.acknowledged)} rows, {problems or 'ok'}",
            flush=True,
        )
        if problems:
            return 1
    merges = sum(log.count("member.fetched") for log in group.logs().values())
    print(
        f"{rounds} rounds: acknowledged={len(ledger.acknowledged)} conflicts={ledger.conflicts} in doubt={ledger.doubts}"
        f" merges={merges} lost=0 ghosts=0 unequal=0 damaged=0 {time.monotonic() - started:.0f} s"
    )
    return 0


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.writers_loop", description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument(
        "--rest", type=float, default=0.2, help="seconds between transfers while one member fails"
    )
    parser.add_argument("--only", choices=FAULTS, help="just this fault in each round")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    found = parser.parse_args()
    if not found.inside:  # the packet filter must not touch the machine's own loopback
        again = [sys.executable, "-m", "tests.cluster.writers_loop", "--inside", *sys.argv[1:]]
        os.execvp("unshare", ["unshare", "--net", *again])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    print(f"seed {found.seed}", flush=True)
    folder = Path(tempfile.mkdtemp(prefix="sixfold-writers-"))
    faults = {name: fault for name, fault in FAULTS.items() if found.only in (None, name)}
    group, status = MultiWriterCluster(folder), 1
    try:
        status = run_rounds(group, found.rounds, faults, found.rest, random.Random(found.seed))
    finally:
        group.down()
        if status == 0:
            shutil.rmtree(folder)
        else:
            print(f"logs are in {folder}")
    return status


if __name__ == "__main__":
    sys.exit(main())
