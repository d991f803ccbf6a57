"""The measurements of a running deployment with many groups. Each yields its figures."""

import argparse
import os
import resource
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from statistics import median
from typing import Final, NamedTuple

from bench.databases import killed_writer, pgbench
from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.errors import BenchFailed
from bench.harness.processes import PROC, cpu_seconds, memory_bytes, until_idle
from bench.many_groups.data import has_all_copies, until
from bench.many_groups.filler import SEGMENT_BYTES
from clients.deployment.cluster_status import status_of
from cluster.instance_state import InstanceState
from cluster.states import RestorePhase
from proto.status_pb2 import ClusterStatus
from volume.limits import MIB

BUFFERS: Final = "128MB"

_NODE: Final = "s3"
_SETTLE_S: Final = 10.0
_WARM_UP_S: Final = 3
_GROUPS_ADDED: Final = 3
_STEP_BYTES: Final = 4 * MIB
_STEPS_MAX: Final = 200
_BLOCK_BYTES: Final = 8192
_COMMIT: Final = "UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = 1"


class Figure(NamedTuple):
    """One result."""

    name: str
    value: float
    unit: str = "s"


def timed(work: Callable[[], object]) -> float:
    began_s = time.monotonic()
    work()
    return time.monotonic() - began_s


class _Steps:
    """What all measurements need."""

    def __init__(self, side: SixfoldSide, settings: argparse.Namespace) -> None:
        self._side = side
        self._settings = settings

    def _status(self) -> ClusterStatus:
        return status_of(self._side.folder)

    def _pid(self, id: str) -> int:
        return next(each.pid for each in self._status().processes if each.id == id)

    def _execute(self, *statements: str) -> None:
        with self._side.connect() as connection:
            for statement in statements:
                connection.execute(statement.encode())

    def _settle(self) -> None:
        until_idle(self._side.pids(), _SETTLE_S, 0.5)

    def _command(self, *words: str) -> float:
        self._settle()
        return timed(lambda: self._side.command(*words))

    def _median(self, measure: Callable[[], float]) -> float:
        return median(measure() for _ in range(self._settings.rounds))

    def _idle_percent(self) -> float:
        before_s, seconds = cpu_seconds(self._side.pids()), int(self._settings.seconds)
        time.sleep(seconds)
        return 100 * (cpu_seconds(self._side.pids()) - before_s) / seconds


class Usage(_Steps):
    """The measurements of a deployment in normal use."""

    def idle(self) -> Iterator[Figure]:
        time.sleep(self._settings.wait)
        yield Figure("idle CPU", self._idle_percent(), "% of a core")

    def memory(self) -> Iterator[Figure]:
        node = self._pid(_NODE)
        yield Figure("memory of the deployment", memory_bytes(self._side.pids()) / MIB, "MiB")
        yield Figure("memory of a node", memory_bytes([node]) / MIB, "MiB")
        yield Figure("descriptors of a node", len(os.listdir(PROC / str(node) / "fd")), "")

    def status(self) -> Iterator[Figure]:
        def cpu_s() -> float:
            return cpu_seconds(self._side.pids()) + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

        before_s, lines = cpu_s(), self._side.command("status").count("\n")
        yield Figure("`status`: CPU of all processes", cpu_s() - before_s)
        yield Figure("`status`: lines", lines, "")

    def metrics(self) -> Iterator[Figure]:
        yield Figure("metrics of all nodes", self._median(lambda: 1000 * timed(self._side.log_bytes)), "ms")

    def tpcb(self) -> Iterator[Figure]:
        work = partial(pgbench.work, self._side, pgbench.TPCB_16)
        self._settle()
        work(_WARM_UP_S)
        before = self._side.commits()
        yield Figure("TPC-B, 16 clients", self._median(lambda: work(self._settings.seconds).tps), "tps")
        if before and (after := self._side.commits()):
            share = (after.fast_path - before.fast_path) / (after.total - before.total)
            yield Figure("commits on the fast path", 100 * share, "%")

    def growth(self) -> Iterator[Figure]:
        """Grow a table in steps, and measure those that add a group. With one large group, measure the first steps."""
        self._execute("CREATE TABLE padding (t text) WITH (fillfactor = 10, autovacuum_enabled = off)")
        self._settle()
        pauses_s, volume = [], self._status().volume
        for _ in range(_STEPS_MAX):
            before, pause_s, volume = volume.groups, self._grow_table(), self._status().volume
            if volume.groups > before or volume.segment_size > SEGMENT_BYTES:
                pauses_s.append(pause_s)
            if len(pauses_s) == _GROUPS_ADDED:
                yield Figure("longest commit while the volume grows", 1000 * max(pauses_s), "ms")
                return
        raise BenchFailed("the volume does not grow")

    def _grow_table(self) -> float:
        """Add blocks of one row each, which cost little WAL. Return the longest commit of another client."""
        insert = f"INSERT INTO padding SELECT repeat('x', 700) FROM generate_series(1, {_STEP_BYTES // _BLOCK_BYTES})"
        longest_s = 0.0
        with self._side.connect() as connection, ThreadPoolExecutor(1) as pool:
            connection.execute(_COMMIT)
            growing = pool.submit(self._execute, insert, "CHECKPOINT", "SELECT pg_sleep(0.05)")
            while not growing.done():
                longest_s = max(longest_s, timed(lambda: connection.execute(_COMMIT)))
                time.sleep(0.002)
            growing.result()
        return longest_s


class Recovery(_Steps):
    """The measurements of faults, forks and backups."""

    def restart(self) -> Iterator[Figure]:
        def is_back() -> bool:
            status = self._status()
            seen = [it for each in status.instances for it in each.report.node if it.node == _NODE]
            return has_all_copies(status) and not any(each.disconnected for each in seen)

        self._side.command("faults", "kill", _NODE)
        began_s = time.monotonic()
        self._side.command("faults", "restart", _NODE)
        until(is_back, _NODE)
        yield Figure("restart of a node", time.monotonic() - began_s)

    def failover(self) -> Iterator[Figure]:
        def once() -> float:
            until(lambda: all(it.state == InstanceState.OK for it in self._status().instances), "the reader")
            self._execute("CHECKPOINT")
            self._settle()
            return killed_writer.downtime_s(self._side, self._status().writer, lambda: self._execute(_COMMIT))

        self._side.command("instances", "add")
        yield Figure("failover, until the next commit", self._median(once))

    def clone(self) -> Iterator[Figure]:
        def once() -> float:
            self._execute("CHECKPOINT")
            seconds = self._command("clone", "copy")
            self._side.command("clusters", "delete", "copy")
            return seconds

        yield Figure("clone", self._median(once))

    def backup(self) -> Iterator[Figure]:
        """Also restores the backup, into a second deployment."""
        location, port = str(self._side.folder.path.with_name("backup")), self._settings.base_port + 100
        yield Figure("first backup", self._command("backups", "enable", location, "--wait"))
        self._settle()
        yield Figure("idle CPU with a backup", self._idle_percent(), "% of a core")
        self._side.command("backups", "disable")
        with sixfold_side(self._side.folder.path.with_name("restored"), port, BUFFERS) as side:
            began_s = time.monotonic()
            side.command("restore", "--from", location, "main", "--base-port", str(port))
            side.connect().close()
            yield Figure("restore, until the first query", time.monotonic() - began_s)
            until(lambda: status_of(side.folder).restore.state == RestorePhase.COMPLETE, "the restore", 0.5)
            yield Figure("restore, until it is complete", time.monotonic() - began_s)

    def repair(self) -> Iterator[Figure]:
        """The node returns with an empty disk. The time counts from the first replacement."""

        def is_repaired() -> bool:
            return has_all_copies(self._status())

        self._side.command("faults", "kill", _NODE)
        self._side.folder.data_dir(_NODE).rename(self._side.folder.path.with_name("lost"))
        self._side.command("faults", "restart", _NODE)
        until(lambda: bool(self._status().changes), "the first replacement")
        yield Figure("repair of a lost node", timed(lambda: until(is_repaired, "the repair", 0.5)))

    def backtrack(self) -> Iterator[Figure]:
        """It runs once, because each backtrack leaves a volume behind."""
        self._execute("CHECKPOINT", _COMMIT)
        moment = str(datetime.now(UTC))
        self._execute(_COMMIT)
        yield Figure("backtrack", self._command("backtrack", moment))
