"""Repeats the command of each file in bench/results/, and records its results there.

It needs root, sysbench and PgBouncer, and takes hours. After an interruption or a failure, it continues with the
commands that have no results of this commit yet.
"""

import argparse
import shlex
import subprocess
import sys
import time
from typing import Final

from bench import page
from bench.databases.sixfold_side import REPOSITORY
from bench.harness.machine import BUSY_CORES, revision, used_cores
from bench.harness.result_files import RESULTS, commands_to_run, read_results
from bench.harness.script import say
from runtime.loops import poll_until_blocking

_SETTLE_S_MAX: Final = 60.0


def _run(command: str) -> bool:
    """Run a recorded command with --write. Return whether it succeeded."""
    _make, target, *assignments = shlex.split(command)
    # Empty defaults, or this script's own variables would reach the command through MAKEFLAGS.
    variables = {"NAME": "", "ARGS": ""} | dict(each.split("=", 1) for each in assignments)
    variables["ARGS"] += " --write"
    words = ["make", "--no-print-directory", target, *map("=".join, variables.items())]
    return subprocess.run(words, cwd=REPOSITORY, check=False).returncode == 0


def _settle() -> None:
    """Wait while the kernel frees the last benchmark's files, or the next one would refuse the busy machine."""
    poll_until_blocking(lambda: used_cores() <= BUSY_CORES / 2, 0.0, _SETTLE_S_MAX)


def main() -> int:
    argparse.ArgumentParser(prog="python -m bench.all", description=__doc__).parse_args()
    commands = commands_to_run(read_results().values(), revision())
    for number, command in enumerate(commands, 1):
        _settle()
        say(f"bench: {number} of {len(commands)}: {command}")
        began_s = time.monotonic()
        outcome = "finished" if _run(command) else "failed"
        say(f"bench: {outcome} after {(time.monotonic() - began_s) / 60:.1f} minutes: {command}")
    if missing := commands_to_run(read_results().values(), revision()):
        say("\n  ".join(["bench: these commands have no results; run this again to repeat them:", *missing]))
        return 1
    page.write()
    say(f"bench: {RESULTS} has the results; update the page's other figures and the README's from them")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("bench: interrupted; run this again to continue")
