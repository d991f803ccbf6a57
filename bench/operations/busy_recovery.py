"""Measures clones, backtrack, restart and failover of a busy database, beside the same operations without load."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from itertools import pairwise
from statistics import median
from typing import Any, Final, NamedTuple

import psycopg
import pymysql

from bench.databases import killed_writer
from bench.databases.busy import BusyDatabase, Clients, clients
from bench.databases.cluster_state import Cluster, until
from bench.databases.sixfold_side import ANSWER_S_MAX, POLL_EVERY_S
from bench.databases.window import watch
from bench.harness.errors import BenchFailed
from bench.harness.processes import ProcessClass, cpu_seconds_by_class
from bench.harness.script import say
from bench.harness.tables import TextTable
from bench.harness.turns import stratified_delays
from bench.operations.clone_phases import phases
from runtime import pids

COLUMNS: Final = (
    "Measurement",
    "Idle",
    "Under load, median",
    "Maximum",
    "Ratio to idle",
    "Throughput before",
    "Ratio to before",
)
CLONE, PAST_CLONE, BACKTRACK = "clone of the present", "clone of a past moment", "backtrack"
RESTART, FAILOVER = "kill -9 without a reader", "kill -9 with a reader"
SWITCHOVER = "planned failover through the gateway"
OPERATIONS: Final = (CLONE, PAST_CLONE, RESTART, FAILOVER, SWITCHOVER, BACKTRACK)
"""The backtrack is last, because it evicts pages from the local caches and would slow down the others."""

LIFETIME_S: Final = 11.0
"""An instance that exits sooner after its start counts as crashing, and its restarts back off."""

_WARM_UP_S: Final = 20.0
"""The load fills the caches before the first round."""

_BEFORE_S: Final = 10.0
_AFTER_S: Final = (5.0, 15.0)
"""The throughput after an interruption is that of this interval, counted from the first answer."""

_IDLE_CLONES_MAX: Final = 3
_PAST_S: Final = 2.0
_CLONE: Final = "busy"
_LAST_MARK: Final = "SELECT coalesce(max(n), 0) FROM bench_mark"


class Timed(NamedTuple):
    """When an operation began, and when the database answered its first statement."""

    began_s: float
    answered_s: float

    @property
    def seconds(self) -> float:
        return self.answered_s - self.began_s


class BusyRecovery:
    """The operations on a running deployment. Each verifies that the database has exactly the expected commits."""

    def __init__(self, database: BusyDatabase, *, checks: bool) -> None:
        """With `checks`, the engine's own tools check the tables after the last round of each operation."""
        self._database = database
        self._side = database.side
        self._checks = checks
        self._cluster = Cluster(database.side)
        self._endpoint = database.side.folder.load().endpoint
        self._killed_s = time.monotonic()
        self._operations: dict[str, Callable[[], Timed]] = {
            CLONE: lambda: self._clone(self._mark()),
            PAST_CLONE: self._clone_past,
            BACKTRACK: self._backtrack,
            RESTART: self.kill,
            FAILOVER: self.kill,
            SWITCHOVER: self._switch_over,
        }
        database.ask(self._endpoint, "CREATE TABLE IF NOT EXISTS bench_mark (n bigint PRIMARY KEY)")

    def measure(self, name: str, rounds: int, wait_s: int, table: TextTable) -> None:
        """Add a row to the table. Each round under load begins after a random delay of up to `wait_s`."""
        self._side.command("clusters", "set", "main", "--gateway" if name == SWITCHOVER else "--no-gateway")
        self._set_readers(0 if name == RESTART else 1)
        idle_rounds = min(rounds, _IDLE_CLONES_MAX) if name in (CLONE, PAST_CLONE) else 1
        idle_s = median(self._idle_round(name) for _ in range(idle_rounds))
        with clients(self._database) as running:
            time.sleep(_WARM_UP_S)
            found = [
                self._round(name, running, delay_s, is_last=number == rounds)
                for number, delay_s in enumerate(stratified_delays(rounds, wait_s), 1)
            ]
        if name == SWITCHOVER and running.failures:
            raise BenchFailed(f"the load had {running.failures} errors during a {name}")
        self._finish(name, checks=self._checks)
        seconds, before, ratios = zip(*found, strict=True)
        table.add(
            "... before" if self._side.name == "before" else name,
            *(f"{each:.1f} s" for each in (idle_s, median(seconds), max(seconds))),
            f"{median(seconds) / idle_s:.1f}",
            f"{median(before):.0f} tps",
            f"{median(ratios):.2f}",
        )

    def _idle_round(self, name: str) -> float:
        seconds = self._operations[name]().seconds
        say(f"{self._side.name}: {name}, idle: {seconds:.1f} s")
        self._finish(name, checks=False)
        return seconds

    def _round(self, name: str, running: Clients, delay_s: float, *, is_last: bool) -> tuple[float, ...]:
        """Return the operation's duration, the throughput before it, and the ratio to that during a clone or after any
        other operation."""
        until(self._cluster.all_serve)
        time.sleep(_BEFORE_S + delay_s)
        timed = self._operations[name]()
        interval: tuple[float, ...] = timed
        if name not in (CLONE, PAST_CLONE):
            interval = tuple(timed.answered_s + each for each in _AFTER_S)
            writer = self._cluster.newest().writer
            time.sleep(max(0.0, interval[0] - time.monotonic()))
            say(f"after the {name}: {watch(self._side, running, _AFTER_S[1] - _AFTER_S[0], writer)}")
        if not (before := running.tps(timed.began_s - _BEFORE_S, timed.began_s)):
            raise BenchFailed(f"the load had no throughput before the {name}")
        after = running.tps(*interval)
        say(f"{self._side.name}: {name}: {timed.seconds:.1f} s; {before:.0f} and then {after:.0f} tps")
        if not is_last:
            self._finish(name, checks=False)
        return timed.seconds, before, after / before

    def _finish(self, name: str, *, checks: bool) -> None:
        is_clone = name in (CLONE, PAST_CLONE)
        if checks:
            self._database.check(self._clone_endpoint() if is_clone else self._endpoint)
        if is_clone:
            self._side.command("clusters", "delete", "--yes", _CLONE)

    def _set_readers(self, count: int) -> None:
        until(self._cluster.all_serve)
        readers = [each["id"] for each in self._cluster.instances() if each["role"] == "reader"]
        for reader in readers[count:]:
            self._side.command("instances", "remove", reader)
        for _ in range(len(readers), count):
            self._side.command("instances", "add")

    def _mark(self) -> int:
        """Commit the next number, and return it."""
        number = int(self._database.ask(self._endpoint, _LAST_MARK)) + 1
        self._database.ask(self._endpoint, f"INSERT INTO bench_mark VALUES ({number})")
        return number

    def _past_moment(self) -> tuple[int, str]:
        """Return a moment with its last number. A later number is committed by then."""
        number, moment = self._mark(), datetime.now().astimezone().isoformat()
        time.sleep(_PAST_S)
        self._mark()
        return number, moment

    def _clone_past(self) -> Timed:
        number, moment = self._past_moment()
        return self._clone(number, "--at", moment)

    def _clone(self, number: int, *options: str) -> Timed:
        began_s = time.monotonic()
        self._side.command("clone", _CLONE, *options)
        timed = self._until_answer(began_s, self._clone_endpoint(), number)
        self._explain_clone(timed.seconds)
        return timed

    def _explain_clone(self, seconds: float) -> None:
        """Print the phases and the CPU time of the clone that has just answered."""
        now_s, folder = time.time(), self._side.folder
        instance = folder.load().instances_of(_CLONE)[0].id
        alive = pids.find(folder, instance)
        cpu_s = cpu_seconds_by_class({alive.pid: ProcessClass.WRITER_INSTANCE} if alive else {})
        logs = [folder.log_file("control"), *folder.log_file(instance).parent.glob("*.log")]
        lines = (line for log in logs for line in log.read_text(errors="replace").splitlines())
        for title, parts in (
            ("phases", phases(lines, now_s - seconds, now_s).items()),
            ("CPU", cpu_s.items()),
        ):
            say(f"the clone's {title}, s: {', '.join(f'{name} {each:.2f}' for name, each in parts)}")

    def _clone_endpoint(self) -> str:
        return self._side.folder.load().endpoint_of(_CLONE)

    def _backtrack(self) -> Timed:
        number, moment = self._past_moment()
        began_s = time.monotonic()
        self._side.command("backtrack", moment)
        return self._until_answer(began_s, self._endpoint, number)

    def kill(self) -> Timed:
        """Kill the writer, and wait for the next commit."""
        time.sleep(max(0.0, self._killed_s + LIFETIME_S - time.monotonic()))
        number, epoch = self._mark(), self._cluster.epoch()

        def commit() -> None:
            until(lambda: self._cluster.epoch() > epoch)
            self._first_answer(self._endpoint, f"UPDATE bench_mark SET n = -n WHERE n = {number}")

        seconds = killed_writer.downtime_s(self._side, self._cluster.newest().writer, commit)
        self._killed_s = time.monotonic()
        if self._database.ask(self._endpoint, f"SELECT count(*) FROM bench_mark WHERE n = {-number}") != 1:
            raise BenchFailed(f"the acknowledged commit number {number} is lost")
        self._database.ask(self._endpoint, f"UPDATE bench_mark SET n = -n WHERE n = {-number}")
        return Timed(self._killed_s - seconds, self._killed_s)

    def _switch_over(self) -> Timed:
        """Return the longest time between two commits of one session, which must see no error."""
        number, epoch, commits_s = self._mark(), self._cluster.epoch(), list[float]()
        with self._database.session(self._endpoint) as ask, ThreadPoolExecutor() as pool:
            switching = pool.submit(self._side.command, "failover")
            is_over = False
            while not is_over:
                is_over = switching.done()
                ask(f"DELETE FROM bench_mark WHERE n = {number}")
                ask(f"INSERT INTO bench_mark VALUES ({number})")
                commits_s.append(time.monotonic())
                time.sleep(POLL_EVERY_S)
        switching.result()
        if self._cluster.epoch() == epoch:
            raise BenchFailed("the writer has not changed")
        return max((Timed(*each) for each in pairwise(commits_s)), key=lambda each: each.seconds)

    def _until_answer(self, began_s: float, address: str, number: int) -> Timed:
        if (found := self._first_answer(address, _LAST_MARK)) != number:
            raise BenchFailed(f"the copy ends with commit number {found} instead of {number}")
        return Timed(began_s, time.monotonic())

    def _first_answer(self, address: str, statement: str) -> Any:
        deadline_s = time.monotonic() + ANSWER_S_MAX
        while time.monotonic() < deadline_s:
            with suppress(psycopg.OperationalError, pymysql.OperationalError):
                return self._database.ask(address, statement)
            time.sleep(POLL_EVERY_S)
        raise BenchFailed(f"the database at {address} does not answer")
