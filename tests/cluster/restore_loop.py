"""Destroys a cluster under load again and again, and restores it from its backup. Then restores random times.

Each restored cluster is the next one to be destroyed, and begins its own backup while it still fetches. It runs with
either engine.
"""

import argparse
import random
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from pathlib import Path

from tests.harness.dialects import Connect
from tests.harness.ledger import Ledger, Load, read_transfers, until_acknowledged
from tests.harness.many_groups import add_many_groups_option, add_nodes, up
from tests.harness.real_cluster import Cluster
from tests.harness.small_cache import add_small_cache_option, small_caches
from tests.harness.stress_rounds import run_rounds


class TimedLedger(Ledger):
    """A ledger that also records when each transaction was sent, acknowledged and undone."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.connect)
        self.sent_s: dict[int, float] = {}
        self.acknowledged_s: dict[int, float] = {}
        self.undone_s: dict[int, float] = {}
        """When a loss or a backtrack took the transaction away."""

    def move(self, number: int, source: set[int], target: set[int]) -> None:
        (self.sent_s if target is self.in_doubt else self.acknowledged_s)[number] = time.time()
        super().move(number, source, target)

    def compare(self, connect: Connect, time_s: float) -> set[int]:
        """Check that the database has what clients saw at that time. Returns its transactions."""
        with connect() as connection:
            seen, half = read_transfers(connection)
        undone = {each for each, when_s in self.undone_s.items() if when_s < time_s}
        needed = {each for each, when_s in self.acknowledged_s.items() if when_s <= time_s} - undone
        allowed = {each for each, when_s in self.sent_s.items() if when_s <= time_s} - undone
        assert not half, half
        assert needed <= seen, f"lost: {sorted(needed - seen)}"
        assert seen <= allowed, f"too many: {sorted(seen - allowed)}"
        return seen

    def continue_from(self, seen: set[int]) -> None:
        self.undone_s = dict.fromkeys(self.sent_s.keys() - seen, time.time()) | self.undone_s


@contextmanager
def under_load(ledger: Ledger, rng: random.Random) -> Iterator[None]:
    load = Load(ledger, rng)
    try:
        until_acknowledged(ledger, 10)
        yield
    finally:
        load.stop()


def as_typed(time_s: float) -> str:
    return str(datetime.fromtimestamp(time_s, UTC))


def remove(cluster: Cluster) -> None:
    cluster.must("down")  # after a kill, this removes the mount
    shutil.rmtree(cluster.folder.path)


def restore(cluster: Cluster, backup: Path, *words: str) -> str:
    return cluster.must("restore", "--from", str(backup), "--base-port", str(cluster.port), *words, "again")


def check(cluster: Cluster) -> None:
    """The restored cluster is undamaged, and so are new readers of it."""
    assert not (damage := cluster.damage()), damage
    for _ in range(cluster.dialect.READERS):
        cluster.must("instances", "add")
    assert not (unequal := cluster.unequal_readers()), unequal


def lose_everything(
    cluster: Cluster, ledger: TimedLedger, backup: Path, rng: random.Random, load_s: float
) -> str:
    """Kill and erase the cluster under load, and restore it. Returns a summary line."""
    with under_load(ledger, rng):
        promised_s = time.time()
        cluster.must("backups", "enable", str(backup), "--wait")
        pids = cluster.pids()
        time.sleep(load_s)
        archived = cluster.status()["backup"]["lsn"]
        cluster.kill_everything(pids)
        killed_s = time.time()
    remove(cluster)
    restore(cluster, backup)
    restored = cluster.status()["restore"]
    end_s = restored["time_us"] / 1e6
    assert restored["lsn"] >= archived
    seen = ledger.compare(cluster.connect, max(end_s, promised_s))
    ledger.continue_from(seen)
    return f"{len(seen)} rows; the backup ends {killed_s - end_s:.1f} s before the loss"


def make_history(
    cluster: Cluster, ledger: TimedLedger, backup: Path, rng: random.Random
) -> list[tuple[float, float]]:
    """Returns times with load: before a failover, across it, after it (a backtrack undoes this), after the backtrack."""
    cluster.must("instances", "add")
    cluster.must("backups", "enable", str(backup), "--wait")
    periods = []
    for period in range(4):
        if period == 3:
            back_s = rng.uniform(*periods[0])
            cluster.must("backtrack", as_typed(back_s))
            ledger.continue_from(ledger.compare(cluster.connect, back_s))
            time.sleep(1.0)  # the second of a backtrack belongs to the old volume
        with under_load(ledger, rng):
            began_s = time.time()
            if period == 1:
                cluster.kill(killed := cluster.status()["writer"])
            until_acknowledged(ledger, 300)
            periods.append((began_s, time.time()))
    cluster.start(killed)
    assert not (unequal := cluster.unequal_readers()), unequal
    cluster.must("backups", "show", "--wait")
    return periods


def _run(cluster: Cluster, given: argparse.Namespace, rng: random.Random) -> None:
    rounds, times, folder = given.rounds, given.times, cluster.folder.path.parent
    up(cluster, *([] if given.many_groups else ["--segment-size", "32MiB"]), many_groups=given.many_groups)
    ledger = TimedLedger(cluster)
    ledger.set_up()
    for number in range(1, rounds + 1):
        with small_caches(cluster) if given.small_cache else nullcontext():
            line = lose_everything(cluster, ledger, folder / f"backup-{number}", rng, rng.uniform(0, 6))
        if given.many_groups:
            add_nodes(cluster)  # a restored deployment has six
        shutil.rmtree(folder / f"backup-{number - 1}", ignore_errors=True)
        check(cluster)
        print(f"loss {number}: {line}", flush=True)
    periods = make_history(cluster, ledger, folder / "history", rng) if times else []
    for number in range(times):
        time_s = rng.uniform(*periods[number % len(periods)])
        remove(cluster)
        restore(cluster, folder / "history", "--at", as_typed(time_s))
        seen = ledger.compare(cluster.connect, time_s)
        check(cluster)
        print(f"time {as_typed(time_s)}: {len(seen)} rows", flush=True)
    print(
        f"{rounds} total losses, {times} times: no row lost, none half, none too many; {cluster.dialect.CHECKER} clean"
    )


def _add_times_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--times", type=int, default=12)


if __name__ == "__main__":
    run_rounds(_run, __doc__, 20, add_small_cache_option, add_many_groups_option, _add_times_option)
