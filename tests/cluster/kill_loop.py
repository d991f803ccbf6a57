"""`python -m tests.cluster.kill_loop --rounds 50`: kill -9 in mid-load, again and again.

There is one cluster, and a line for each round. In a round clients transfer money, build indexes and rewrite a table
that is larger than the buffers. Then processes are killed, the cluster serves again, and everything is compared with what the clients were told; readers must be equal to the writer. The engine's
own checker looks at every table and index: MySQL's after each round, PostgreSQL's now and then and after the last round.
With PostgreSQL, another client uses VACUUM, TRUNCATE, unlogged tables and prepared transactions.

`--kill writer` fails over among three instances, whose readers rebase often. In every third round, it also kills the next
writer at a random time of its start.
"""

import argparse
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from typing import Final

from cluster.engine import EngineName
from runtime import pids
from tests.harness import postgres_churn
from tests.harness.dialects import DIALECTS
from tests.harness.large_table import LargeTable
from tests.harness.ledger import Ledger, Verdict, run_clients
from tests.harness.many_groups import add_many_groups_option, up
from tests.harness.real_cluster import Cluster
from tests.harness.schema_builder import SchemaBuilder
from tests.harness.small_cache import add_small_cache_option, small_caches
from tests.harness.stress_rounds import DEADLINE_S, run_rounds
from tests.harness.waiting import wait_until

_CLIENTS: Final = 4
_LOAD_S: Final = (0.3, 1.5)
_START_S: Final = (0.0, 1.2)
_ACKNOWLEDGED_MIN: Final = 20
_ROUNDS_WITHOUT_CHECK: Final = 10


def _victims(cluster: Cluster, kind: str, rng: random.Random) -> Callable[[], list[int]]:
    """Query the cluster now, and return a function that chooses process ids without delay."""
    running, writer = cluster.pids(), cluster.status()["writer"]
    if kind == "all":
        return lambda: [*cluster.agent_pids(), *running.values()]
    if kind in ("instance", "twice"):
        return lambda: [running[writer]]
    return lambda: [rng.choice(cluster.dialect.PROCESSES[kind](running[writer]))]


def run_round(cluster: Cluster, ledger: Ledger, rng: random.Random, kind: str = "all") -> Verdict:
    """Start the load, kill processes, wait for the restart, and verify the ledger."""
    before = len(ledger.acknowledged)
    clients = run_clients(ledger, rng, _CLIENTS)

    def under_load() -> bool:
        for client in clients:
            client.check()
        return len(ledger.acknowledged) >= before + _ACKNOWLEDGED_MIN

    cluster.until(under_load)
    victims = _victims(cluster, kind, rng)
    time.sleep(rng.uniform(*_LOAD_S))
    epoch = _epoch(cluster) if kind == "twice" else 0
    cluster.kill_at_once(victims())
    if epoch:
        _kill_successor(cluster, epoch, rng)
    for client in clients:
        client.wait_until_cut_off()
    start(cluster)
    return ledger.verify()


def _epoch(cluster: Cluster) -> int:
    return int(cluster.status()["epoch"])


def _kill_successor(cluster: Cluster, epoch: int, rng: random.Random) -> None:
    """After several failures in a row, the control plane backs off, and the same instance may be the next writer."""
    wait_until(lambda: _epoch(cluster) > epoch, "the next writer", DEADLINE_S, 0.01)
    victims = _victims(cluster, "instance", rng)
    time.sleep(rng.uniform(*_START_S))
    cluster.kill_at_once(victims())


def start(cluster: Cluster) -> None:
    """Return when the database answers, however long that takes: `sixfold up` gives up after a minute."""
    if pids.search(cluster.folder, "control") is None:
        cluster.start("control")
    cluster.until(cluster.answers)


def _add_options(parser: argparse.ArgumentParser) -> None:
    processes = [kind for dialect in DIALECTS.values() for kind in dialect.PROCESSES]
    parser.add_argument(
        "--kill",
        choices=["all", "instance", "writer", *processes, "any"],
        default="all",
        help="default: %(default)s",
    )
    parser.add_argument("--readers", type=int, help="default: none with PostgreSQL, one with MySQL")


def _run(cluster: Cluster, found: argparse.Namespace, rng: random.Random) -> int:
    dialect = DIALECTS[found.engine]
    kinds = [kind for kind in ("all", "instance", *dialect.PROCESSES) if found.kill in (kind, "any")]
    readers = dialect.READERS if found.readers is None else found.readers
    options = ["--set", postgres_churn.SETTING] if found.engine is EngineName.POSTGRES else []
    if found.kill == "writer":
        kinds, readers = ["twice", "instance", "instance"], max(2, readers)
        options.append("--local-cache=4MiB")
    if not kinds:
        sys.exit(f"{found.engine.label} has no {found.kill}: choose the engine with --engine")
    up(
        cluster,
        *options,
        "--readers",
        str(readers),
        "--set",
        dialect.LEAST_MEMORY,
        many_groups=found.many_groups,
    )
    with small_caches(cluster) if found.small_cache else nullcontext():
        return _run_rounds(cluster, found.rounds, kinds, rng)


def _run_rounds(cluster: Cluster, rounds: int, kinds: list[str], rng: random.Random) -> int:
    ledger = Ledger(cluster.connect)
    ledger.set_up()
    builder, large, pool = SchemaBuilder(), LargeTable(), ThreadPoolExecutor(3)
    churn = postgres_churn.Churn() if cluster.engine is EngineName.POSTGRES else None
    with cluster.connect() as connection:
        large.set_up(connection)
    started = time.monotonic()
    lost = half = ghosts = damaged = unequal = 0
    for number in range(1, rounds + 1):
        began, kind = time.monotonic(), kinds[number % len(kinds)]
        building = pool.submit(builder.until_cut_off, cluster.connect, random.Random(rng.random()))
        rewriting = pool.submit(large.until_cut_off, cluster.connect, random.Random(rng.random()))
        churning = churn and pool.submit(churn.until_cut_off, cluster.connect, random.Random(rng.random()))
        verdict = run_round(cluster, ledger, rng, kind)
        building.result(DEADLINE_S)
        rewriting.result(DEADLINE_S)
        lost, half, ghosts = lost + len(verdict.lost), half + len(verdict.half), ghosts + len(verdict.ghosts)
        print(
            f"round {number}, {kind}: {verdict.rows} rows, lost={len(verdict.lost)} half={len(verdict.half)}"
            f" ghosts={len(verdict.ghosts)} {time.monotonic() - began:.1f} s",
            flush=True,
        )
        if not verdict:
            print(f"  {verdict}")
        with cluster.connect() as connection:
            damaged += _count("builder", builder.wrong_tables(connection))
            damaged += _count("large table", large.wrong_rows(connection))
            if churn and churning:
                churning.result(DEADLINE_S)
                damaged += _count("churn", churn.wrong_rows(connection))
        unequal += _count("readers", cluster.unequal_readers())
        if cluster.dialect.CHECK_IS_QUICK or number % _ROUNDS_WITHOUT_CHECK == 0 or number == rounds:
            damaged += _count(cluster.dialect.CHECKER, cluster.damage())
    logs = "".join(cluster.logs().values())
    print(
        f"{rounds} rounds: failovers={logs.count('writer.appointed') - 1} acknowledged={len(ledger.acknowledged)} in doubt={ledger.doubts} indexes={builder.built}"
        f" lost={lost} half={half} ghosts={ghosts} damaged={damaged} unequal={unequal}"
        f" rebases={logs.count('reader.rebased')} {time.monotonic() - started:.0f} s"
    )
    return lost + half + ghosts + damaged + unequal


def _count(checker: str, problems: list[str]) -> int:
    """Print the problems. Returns how many there are."""
    for problem in problems:
        print(f"  {checker}: {problem}", flush=True)
    return len(problems)


if __name__ == "__main__":
    run_rounds(_run, __doc__, 50, add_small_cache_option, add_many_groups_option, _add_options)
