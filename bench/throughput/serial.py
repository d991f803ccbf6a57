"""Estimates how many cores a writer's engine can use before one thread of another process is saturated.

    make bench NAME=serial                          COPY, uncached reads by key and TPC-B, three times each
    make bench NAME=serial ARGS="--engine mysql"    sysbench's prepare, oltp_point_select and oltp_read_write
    make bench NAME=serial ARGS="--quick --only load --code ../older"

"Cores" is the engine's CPU time, divided by that of the process's busiest thread. Threads may also wait for each
other's GIL, so "At least" divides by the time of the whole process. Times are for one row or transaction.
From its second round on, a load includes freeing the previous tables.

It needs root. The three test machines have TLS, fast disks, small buffers, and neither a reader nor a local cache.
The clients connect to the endpoint on the writer's machine.
"""

import argparse
import shlex
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, nullcontext
from functools import partial
from itertools import islice
from math import prod
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.cloud.__main__ import machines_in
from bench.cloud.clients import ACCOUNTS_PER_BRANCH, Pgbench, Server
from bench.cloud.sides import SixfoldOnMachines
from bench.databases import sysbench
from bench.databases.busy import server_of
from bench.databases.sixfold_side import REPOSITORY
from bench.harness import page_cache
from bench.harness.errors import BenchFailed
from bench.harness.processes import ProcessClass, cpu_seconds_by_class, thread_cpu_seconds, until_idle
from bench.harness.rounds import spread
from bench.harness.script import matching, parser_of, positive, report, say
from bench.harness.tables import TextTable
from cluster.engine import EngineName
from runtime import pids
from runtime.data_directory import DataDirectory
from runtime.system.processor_time import process_cpu_ns
from tests.harness.hosts import Host

LOAD, READS, TRANSACTIONS = "bulk load", "uncached reads", "transactions"
COLUMNS: Final = ("Workload: process", "Cores", "At least", "Engine, µs", "Busiest thread, µs", "Process, µs")

_BUFFERS: Final = {
    EngineName.POSTGRES: "shared_buffers=32MB",
    EngineName.MYSQL: "innodb_buffer_pool_size=32M",
}
_WARM_UP_S: Final = 2


class Usage(NamedTuple):
    """The CPU time of a process and of the writer's engine, for one row or transaction."""

    busiest_thread_s: float
    process_s: float
    engine_s: float


class ThreadMeter:
    """Counts the CPU time of some processes and their threads from now on, and that of the engine of "instance"."""

    def __init__(self, roles: Mapping[str, Sequence[int]]) -> None:
        self._roles = roles
        self._engine_before_s = self._engine_s()
        self._before = {pid: self._times(pid) for each in roles.values() for pid in each}

    def read(self, count: float) -> dict[str, Usage]:
        """Return, for each role, the usage of the process with the busiest thread, divided by `count`."""
        if not count:
            raise BenchFailed("no transaction completed")
        engine_s = self._engine_s() - self._engine_before_s

        def usage(pid: int) -> Usage:
            (before_s, before), (now_s, now) = self._before[pid], self._times(pid)
            living = [seconds - before.get(thread, 0.0) for thread, seconds in now.items()]
            busiest_s = max(*living, now_s - before_s - sum(living))  # threads that have exited count as one
            return Usage(busiest_s / count, (now_s - before_s) / count, engine_s / count)

        return {role: max(map(usage, each)) for role, each in self._roles.items()}

    def _engine_s(self) -> float:
        roots = dict.fromkeys(self._roles["instance"], ProcessClass.WRITER_INSTANCE)
        return cpu_seconds_by_class(roots).get(ProcessClass.WRITER_ENGINE, 0.0)

    def _times(self, pid: int) -> tuple[float, dict[int, float]]:
        threads, total_ns = thread_cpu_seconds(pid), process_cpu_ns(pid)
        if total_ns is None or not threads:
            raise BenchFailed(f"process {pid} has exited, or the kernel has no /proc/PID/schedstat")
        return total_ns / 1e9, threads


def _pids_of(host: Host, role: str) -> list[int]:
    folder = DataDirectory(host.folder)
    return [alive.pid for each in folder.load().of_role(role) if (alive := pids.find(folder, each.id))]


class Workloads:
    """The measurements on a running deployment. `load` must come first."""

    def __init__(self, side: SixfoldOnMachines, scale: int) -> None:
        host = side.servers()[0].host
        self._clients = side.clients
        self._scale = scale
        self._endpoint = Server(host, side.cluster.sql_address(host.name)[1])
        self._roles = {
            "instance": _pids_of(host, "instance"),
            "node": [pid for each in side.hosts for pid in _pids_of(each, "storage")],
            "endpoint": _pids_of(host, "endpoints"),
        }

    def load(self) -> dict[str, Usage]:
        clients, meter = self._clients, ThreadMeter(self._roles)
        if isinstance(clients, Pgbench):
            clients.load_rows(self._endpoint, self._scale)
            rows = ACCOUNTS_PER_BRANCH * self._scale
        else:
            clients.fill(self._endpoint, self._scale)
            rows = prod(sysbench.tables_at(self._scale))
        until_idle(self._roles["instance"])  # the background flush belongs to the load
        found = meter.read(rows)
        if isinstance(clients, Pgbench):
            clients.finish_load(self._endpoint)
        return found

    def work(self, seconds: int, *, by_key: bool) -> dict[str, Usage]:
        work = self._clients.work(self._endpoint, self._scale, _WARM_UP_S + seconds, 1, 0, by_key=by_key)
        with page_cache.evicting(self._endpoint.host.folder) if by_key else nullcontext(), closing(work):
            list(islice(work, _WARM_UP_S))
            meter = ThreadMeter(self._roles)
            return meter.read(sum(each.tps for each in islice(work, seconds)))


def row_of(name: str, rounds: Sequence[Usage]) -> list[str]:
    thread_us, process_us, engine_us = (f"{1e6 * median(each):,.2f}" for each in zip(*rounds, strict=True))
    cores = spread([each.engine_s / each.busiest_thread_s for each in rounds])
    at_least = median(each.engine_s / each.process_s for each in rounds)
    return [name, cores, f"{at_least:.2f}", engine_us, thread_us, process_us]


def _measure(options: argparse.Namespace, table: TextTable, folder: Path) -> None:
    names = matching(options.only, (LOAD, READS, TRANSACTIONS))
    with machines_in(folder, options.engine), ExitStack() as undoing:
        up = ("--set", _BUFFERS[options.engine], "--local-cache", "off", *options.up)
        side = SixfoldOnMachines(undoing, options.engine, 0, 0, up, options.code.resolve())
        say("creating the database")
        side.create()
        workloads = Workloads(side, options.scale)
        if LOAD not in names:
            workloads.load()
        for name in names:
            say(f"measuring: {name}")
            rounds = [
                workloads.load() if name == LOAD else workloads.work(options.seconds, by_key=name == READS)
                for _ in range(options.rounds)
            ]
            for role in rounds[0]:
                table.add(*row_of(f"{name}: {role}", [each[role] for each in rounds]))


def main() -> int:
    parser = parser_of("bench.throughput.serial", __doc__)
    add = parser.add_argument
    add("--engine", type=EngineName, choices=list(EngineName), default=EngineName.POSTGRES)
    add("--only", metavar="REGEX", default="", help="run the workloads whose name matches")
    add("--scale", type=positive, default=25, help="of the tables, in units of 16 MB (default %(default)s)")
    add(
        "--seconds", type=positive, default=20, help="of the reads and the transactions (default %(default)s)"
    )
    add("--rounds", type=positive, default=3, help="of each workload (default %(default)s)")
    add("--quick", action="store_true", help="one round of 5 s at scale 10")
    add("--up", type=shlex.split, default="", help="options of `sixfold up`: --up='--local-cache 1GB'")
    add("--code", type=Path, default=REPOSITORY, metavar="FOLDER", help="run this built checkout of Sixfold")
    if parser.parse_args().quick:
        parser.set_defaults(scale=10, seconds=5, rounds=1)
    options, table = parser.parse_args(), TextTable(COLUMNS)
    if options.code.resolve() != REPOSITORY:
        options.before = options.code  # so that --write refuses it
    measure = partial(_measure, options, table)
    return report({f"serial-{options.engine}": [table]}, options, measure, server_of(options.engine))


if __name__ == "__main__":
    sys.exit(main())
