"""Clones, snapshots and backtracks, compared row by row: python -m tests.cluster.fork_loop [--engine mysql] [--rounds 5]

A round notes all rows while no client writes, and takes a snapshot. Then clients write, and tables are changed and rebuilt.
A clone of the noted moment, the restored snapshot, and the cluster after a backtrack must have exactly the noted rows
and GTIDs. A clone of a moment under load must be what the clients had then, also before, during and after a failover.
No GTID may name two transactions.
"""

import argparse
import random
import time
from contextlib import nullcontext
from itertools import pairwise
from typing import Final

from tests.cluster.restore_loop import TimedLedger, as_typed, under_load
from tests.harness.dialects import Contents, contents, differences
from tests.harness.ledger import until_acknowledged
from tests.harness.many_groups import add_many_groups_option, up
from tests.harness.real_cluster import Cluster
from tests.harness.small_cache import add_small_cache_option, small_caches
from tests.harness.stress_rounds import run_rounds
from volume.ids import MAIN_VOLUME

_WIDE_ROWS: Final = 2_000
_WIDE_BYTES: Final = (10, 100, 1_000, 12_000)
"""The longest values do not fit into a page."""
_BATCH: Final = 100
_COPY: Final = "copy"


class Forks:
    """The rounds of the stress test, on one cluster."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.compared = 0
        """Rows."""
        self._cluster = cluster
        self._rng = rng
        self._positions: set[str] = set()
        self._ledger = TimedLedger(cluster)
        self._ledger.set_up()
        with cluster.connect() as connection:
            connection.execute("CREATE TABLE wide (id bigint PRIMARY KEY, tag bigint, content text)")
            connection.execute("CREATE TABLE marks (id bigint PRIMARY KEY)")
        self._change_tables()

    def run_round(self) -> None:
        cluster = self._cluster
        noted, noted_s = self._contents(MAIN_VOLUME), time.time()
        cluster.must("snapshots", "create", "noted")
        self._mark(MAIN_VOLUME)
        with under_load(self._ledger, self._rng):
            self._change_tables()
            busy_s = self._rng.uniform(noted_s, time.time())
            until_acknowledged(self._ledger, 10)
            cluster.must("clone", _COPY, "--at", as_typed(busy_s))
        self.compared += len(self._ledger.compare(cluster.writer_of(_COPY), busy_s))
        self._check(_COPY)
        cluster.must("clusters", "delete", _COPY)
        latest, latest_s = self._contents(MAIN_VOLUME), time.time()
        assert differences(noted, latest), "nothing has changed, so a fork would prove nothing"

        self._copy(noted, "clone", _COPY, "--at", as_typed(noted_s))
        self._copy(noted, "restore", "noted", _COPY)
        cluster.must("snapshots", "delete", "noted")
        self._expect(MAIN_VOLUME, latest)  # what the copies wrote has stayed there
        self._backtrack(noted_s, noted)
        self._backtrack(latest_s, latest)
        self._fork_around_failover()

    def _fork_around_failover(self) -> None:
        """Kill the writer under load. Clone moments before, during and after the failover, and backtrack to each."""
        cluster, ledger, rng = self._cluster, self._ledger, self._rng
        with under_load(ledger, rng):
            began_s, writer = time.time(), cluster.pids()[cluster.status()["writer"]]
            cluster.kill_at_once([writer])
            killed_s = time.time()
            until_acknowledged(ledger, 10)
            served_s = time.time()
            until_acknowledged(ledger, 200)
        periods = pairwise((began_s, killed_s, served_s, time.time()))
        moments = [rng.uniform(*each) for each in periods]
        for moment_s in moments:
            cluster.must("clone", _COPY, "--at", as_typed(moment_s))
            self.compared += len(ledger.compare(cluster.writer_of(_COPY), moment_s))
            self._check(_COPY)
            cluster.must("clusters", "delete", _COPY)
        for moment_s in rng.sample(moments, len(moments)):
            cluster.must("backtrack", as_typed(moment_s))
            seen = ledger.compare(cluster.connect, moment_s)
            self.compared += len(seen)
            self._check(MAIN_VOLUME)
        ledger.continue_from(seen)

    def _change_tables(self) -> None:
        rng = self._rng
        with self._cluster.connect() as connection:
            for _ in range(5):
                first = rng.randrange(_WIDE_ROWS)
                rows = [(first + at, rng.randrange(1000), self._text()) for at in range(_BATCH)]
                with connection.transaction(), connection.cursor() as cursor:
                    cursor.execute("DELETE FROM wide WHERE id BETWEEN %s AND %s", (first, first + 2 * _BATCH))
                    cursor.executemany("INSERT INTO wide VALUES (%s, %s, %s)", rows)
            connection.execute("DROP TABLE IF EXISTS rebuilt")
            connection.execute("CREATE TABLE rebuilt (id bigint PRIMARY KEY, tag bigint, content text)")
            connection.execute("INSERT INTO rebuilt SELECT * FROM wide WHERE tag < 500")
            connection.execute("CREATE INDEX by_tag ON rebuilt (tag)")

    def _text(self) -> str:
        return self._rng.randbytes(self._rng.choice(_WIDE_BYTES)).hex()

    def _copy(self, expected: Contents, *command: str) -> None:
        self._cluster.must(*command)
        self._expect(_COPY, expected)
        for _ in range(self._cluster.dialect.READERS):
            self._cluster.must("instances", "add", "--cluster", _COPY)
        self._check(_COPY)
        self._cluster.must("clusters", "delete", _COPY)

    def _backtrack(self, time_s: float, expected: Contents) -> None:
        self._cluster.must("backtrack", as_typed(time_s))
        if expected.position:  # MySQL adds two purged GTIDs, to refuse the replicas of the old history
            position = self._contents(MAIN_VOLUME).position
            before, now = set(expected.position.split(",")), set(position.split(","))
            assert before <= now, position
            assert [each.partition(":")[2] for each in now - before] == ["1", "1"], position
            expected = expected._replace(position=position)
        self._expect(MAIN_VOLUME, expected)
        self._check(MAIN_VOLUME)

    def _contents(self, name: str) -> Contents:
        with self._cluster.writer_of(name)() as connection:
            return contents(connection)

    def _expect(self, name: str, expected: Contents) -> None:
        assert not (found := differences(expected, self._contents(name))), f"{name}: {found}"
        self.compared += sum(map(len, expected.tables.values()))

    def _check(self, name: str) -> None:
        """Check that the cluster accepts writes, its readers follow, and no table is corrupt."""
        self._mark(name)
        assert not (found := self._cluster.damage(name) + self._cluster.unequal_readers(name)), (
            f"{name}: {found}"
        )

    def _mark(self, name: str) -> None:
        """Write a row that no other history has. So no other history may have the same GTIDs afterwards."""
        with self._cluster.writer_of(name)() as connection:
            connection.execute("INSERT INTO marks VALUES (%s)", (time.time_ns(),))
            position = self._cluster.dialect.position(connection)
        assert position not in self._positions, f"{name}: two histories have the GTIDs {position}"
        self._positions |= {position} - {""}


def _run(cluster: Cluster, given: argparse.Namespace, rng: random.Random) -> None:
    up(cluster, "--readers", "1", many_groups=given.many_groups)
    with small_caches(cluster) if given.small_cache else nullcontext():
        forks = Forks(cluster, rng)
        for number in range(1, given.rounds + 1):
            forks.run_round()
            print(f"round {number}: {forks.compared} rows compared so far", flush=True)
    print(
        f"{5 * given.rounds} clones, {given.rounds} snapshots, {5 * given.rounds} backtracks: no row differs;"
        f" readers equal; {cluster.dialect.CHECKER} clean"
    )


if __name__ == "__main__":
    run_rounds(_run, __doc__, 5, add_small_cache_option, add_many_groups_option)
