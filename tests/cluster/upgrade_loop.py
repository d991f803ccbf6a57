"""`python -m tests.cluster.upgrade_loop --rounds 30`: kill -9 at every step of a major upgrade, under load.

In a round, clients transfer money while an upgrade runs. At one of its steps, the command, the control plane,
the writer's instance, its engine, a reader, a storage node or everything is killed. The cluster must then serve the old
or the new version with every acknowledged row, and the upgrade must leave nothing behind. A backtrack to the time of the
switch starts the next round from the old version.
"""

import argparse
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from itertools import product
from typing import Final

from clients.deployment.access import connect
from cluster.engines.software import DEFAULT_SERIES, OFFERED, series_of
from proto.upgrades_pb2 import GetUpgradeRequest, StartUpgradeRequest, Upgrade
from runtime import pids
from sixfold.display.upgrade_status import is_running
from tests.harness.engine_processes import engine_programs
from tests.harness.ledger import Ledger, Load, until_acknowledged
from tests.harness.real_cluster import Cluster
from tests.harness.stress_rounds import DEADLINE_S, run_rounds
from tests.harness.waiting import wait_until
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

_REST_S: Final = 0.02
_STEPS: Final = ("preparing", "rehearsing", "stopping", "upgrading", "starting")
_VICTIMS: Final = ("command", "control", "writer", "engine", "reader", "storage", "all")
_LONGEST_S: Final = {"rehearsing": 5.0, "upgrading": 3.0, "starting": 0.3}
"""The kill comes at a random time within this much of the step's start."""


def _upgrade(cluster: Cluster) -> Upgrade:
    """The running or last upgrade; an empty one if there is none, or no control plane."""
    with suppress(VolumeError), connect(cluster.folder.path) as client:
        return client.ask(GetUpgradeRequest(), Upgrade)
    return Upgrade()


def _until_step(cluster: Cluster, step: str, since_s: float) -> None:
    def has_reached() -> bool:
        found = _upgrade(cluster)
        return found.started_s > since_s and found.step not in _STEPS[: _STEPS.index(step)]

    wait_until(has_reached, f"the step {step}", DEADLINE_S, 0.01)


def _victims(
    kind: str, running: dict[str, int], writer: str, cluster: Cluster, rng: random.Random
) -> list[int]:
    if kind == "all":
        clones = (pids.search(cluster.folder, each.id) for each in cluster.spec().instances)
        return [*cluster.agent_pids(), *{*running.values(), *(each.pid for each in clones if each)}]
    if kind == "engine":
        return engine_programs(running[writer])
    reader = next(each.id for each in cluster.spec().instances_of(MAIN_VOLUME) if each.id != writer)
    names = {"control": "control", "writer": writer, "reader": reader, "storage": f"s{rng.randint(1, 6)}"}
    return [running[names[kind]]]


def _start(cluster: Cluster, version: str, *, rehearses: bool) -> subprocess.Popen[bytes] | None:
    """Start the command or, to save the time of a rehearsal, send the request that `clone --upgrade` sends."""
    if rehearses:
        words = [sys.executable, "-m", "sixfold", "upgrade", version, "--dir", str(cluster.folder.path)]
        return subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    with connect(cluster.folder.path) as client:
        client.change(StartUpgradeRequest(version=version, skip_rehearsal=True))
    return None


def _interrupted_upgrade(cluster: Cluster, version: str, step: str, kind: str, rng: random.Random) -> Upgrade:
    running, writer, since_s = cluster.pids(), cluster.status()["writer"], time.time()
    command = _start(cluster, version, rehearses=kind == "command" or step == "rehearsing")
    _until_step(cluster, step, since_s)
    time.sleep(rng.uniform(0, _LONGEST_S.get(step, 0.0)))
    for pid in [command.pid] if kind == "command" else _victims(kind, running, writer, cluster, rng):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    if kind == "all":
        cluster.until(lambda: pids.search(cluster.folder, "control") is None)
        cluster.must("up", "--detach")
    cluster.until(lambda: _upgrade(cluster).step in ("done", "failed"))
    if command:
        command.wait(DEADLINE_S)
    return _upgrade(cluster)


def _series(cluster: Cluster) -> set[str]:
    """The series of the instances, once all of them serve."""
    cluster.until(lambda: all(each["state"] == "ok" for each in cluster.status()["instances"]))
    found = set()
    for server in cluster.instances_of().values():
        with server() as connection:
            ((text,),) = connection.execute("SELECT version()").fetchall()
        found.add(series_of(cluster.engine, text.removeprefix("PostgreSQL ")))
    return found


def _leftovers(cluster: Cluster) -> list[str]:
    with connect(cluster.folder.path) as client:
        return [
            it.volume.name for it in client.clusters() if it.volume.name != MAIN_VOLUME and not it.past_of
        ]


def run_round(cluster: Cluster, step: str, kind: str, rng: random.Random) -> tuple[Upgrade, list[str]]:
    """Return the upgrade and the violations. The cluster runs the old version before and after."""
    old, new = DEFAULT_SERIES[cluster.engine], OFFERED[cluster.engine][-1]
    with cluster.connect() as connection:
        connection.execute("DROP TABLE IF EXISTS account, ledger")
    ledger = Ledger(cluster.connect)
    ledger.set_up()
    load = Load(ledger, rng, _REST_S)
    try:
        until_acknowledged(ledger, 20)
        upgrade = _interrupted_upgrade(cluster, new, step, kind, rng)
        until_acknowledged(ledger, 20)
    finally:
        load.stop()
    assert not is_running(upgrade)
    cluster.until(lambda: cluster.answers() and not _leftovers(cluster))
    problems = [] if (verdict := ledger.verify()) else [str(verdict)]
    problems += cluster.unequal_readers() + cluster.damage()
    has_switched = upgrade.HasField("switched_s")
    if (found := _series(cluster)) != {new if has_switched else old}:
        problems.append(f"the instances run {found}")
    if has_switched:
        cluster.must("backtrack", f"@{upgrade.switched_s - 0.001:.6f}")
        if (found := _series(cluster)) != {old}:
            problems.append(f"after the backtrack the instances run {found}")
    return upgrade, problems


def _add_first_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--first", type=int, default=1, help="the first round, to continue a run with its seed"
    )


def _run(cluster: Cluster, given: argparse.Namespace, rng: random.Random) -> int:
    rng.shuffle(plan := list(product(_STEPS, _VICTIMS)))
    outcomes = Counter[str]()
    cluster.up("--readers", "1")
    for number in range(given.first, given.first + given.rounds):
        began, (step, kind) = time.monotonic(), plan[(number - 1) % len(plan)]
        upgrade, problems = run_round(cluster, step, kind, rng)
        outcomes.update([upgrade.step, *["violations"] * len(problems)])
        outcome = f"{upgrade.step} {upgrade.problem}".strip()
        print(f"round {number}, {kind} while {step}: {outcome}, {time.monotonic() - began:.1f} s", flush=True)
        print("".join(f"  {each}\n" for each in problems), end="")
    print(
        f"upgraded={outcomes['done']} not upgraded={outcomes['failed']} violations={outcomes['violations']}"
    )
    return outcomes["violations"]


if __name__ == "__main__":
    run_rounds(_run, __doc__, 30, _add_first_option)
