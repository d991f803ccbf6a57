"""The runner of the stress tests that repeat rounds of load, fault and comparison on one loopback deployment."""

import argparse
import random
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tests.harness.dialects import add_engine_option, add_version_option
from tests.harness.real_cluster import Cluster

DEADLINE_S: Final = 240.0

Rounds = Callable[[Cluster, argparse.Namespace, random.Random], int | None]
"""Starts the deployment and runs the rounds. It raises at a violation, or returns how many there were."""


def run_rounds(
    rounds: Rounds,
    about: str | None,
    default_rounds: int,
    *options: Callable[[argparse.ArgumentParser], None],
) -> None:
    """Parse the command line, run the rounds, and exit. The deployment's folder stays after a failure."""
    parser = argparse.ArgumentParser(description=about)
    parser.add_argument("--rounds", type=int, default=default_rounds)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    for add in (add_engine_option, add_version_option, *options):
        add(parser)
    given, folder = parser.parse_args(), Path(tempfile.mkdtemp(prefix="sixfold-stress-"))
    print(f"seed {given.seed}; {folder} stays after a failure", flush=True)
    cluster = Cluster(folder, DEADLINE_S, given.engine, given.engine_version)
    try:
        violations = rounds(cluster, given, random.Random(given.seed))
    finally:
        cluster.down()
    if violations:
        sys.exit(1)
    shutil.rmtree(folder)
