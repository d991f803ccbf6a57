"""Measures a deployment on several machines: joining, the loss of a machine, and the cost of TLS and encryption.

The machines are network namespaces of this one, so they share its cores and its disk. It needs root.
"""

import argparse
import sys
import threading
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from bench.databases.load import SETUP, copy_rows
from bench.harness.errors import BenchFailed
from bench.harness.processes import until_idle
from bench.harness.rounds import spread
from bench.harness.script import parser_of, report, say
from bench.harness.tables import TextTable
from bench.operations import machines_cost
from cluster.engine import EngineName
from sixfold.local.layout import parse_size
from tests.harness.chaos.setup import is_complete
from tests.harness.hosts import DEADLINE_S, Host, connect
from tests.harness.waiting import wait_until
from tests.machines.chaos import Loss, killed, without_power
from tests.machines.three_machines import ThreeMachines
from tests.machines.write_probe import WriteProbe

LOOK_S: Final = 0.02
PARTS: Final = ("join", "loss", "cost")


def settle(cluster: ThreeMachines) -> None:
    until_idle([pid for host in cluster.hosts for pid in host.pids()], longest_s=10, sample_s=0.5)


def fill(cluster: ThreeMachines, size: int) -> None:
    say(f"a table of {size / 1e9:.2g} GB")
    with connect(cluster.hosts[:1], cluster.password, timeout_s=DEADLINE_S) as connection:
        connection.execute(SETUP)
        copy_rows(connection, size)
        connection.execute("CHECKPOINT")


def join_s(cluster: ThreeMachines, host: Host) -> float:
    """Measure the time from before `sixfold machines invite` until the machine has both of its zone's copies of every group."""

    def is_full() -> bool:
        status = cluster.status()
        if status is None:
            return False
        nodes = {each["id"] for each in status["nodes"] if each["address"].startswith(f"{host.address}:")}
        there = [each for each in status["segments"] if each["node"] in nodes]
        full = sum(each["state"] == "ok" and not each["reason"] for each in there)
        return bool(full == 2 * status["volume"]["groups"])

    settle(cluster)
    began_s = time.monotonic()
    joining = threading.Thread(target=cluster.join, args=(host,))
    joining.start()
    wait_until(is_full, f"the copies on {host.name}")
    took_s = time.monotonic() - began_s
    joining.join()
    say(f"{host.name} has joined and is full after {took_s:.1f} s")
    return took_s


def loss_s(cluster: ThreeMachines, probe: WriteProbe, loss: Loss) -> tuple[float, float]:
    """Fail the machine with the leader and the writer. Return the times to the next commit, and to the next leader."""
    wait_until(lambda: is_complete(cluster), "a complete cluster")
    victim = cluster.leader()
    if not cluster.bring_writer_to(victim, DEADLINE_S):
        raise BenchFailed(f"the writer does not move to {victim.name}")
    settle(cluster)
    with ExitStack() as away:
        lost_at_s = 0.0

        def lose() -> None:
            nonlocal lost_at_s
            lost_at_s = time.time()
            away.enter_context(loss(cluster, [victim]))

        commit_s = probe.gap_during(lose)
        leader_s = cluster.first_leader_after(lost_at_s) - lost_at_s
    say(f"{victim.name} {loss.__name__}: a leader after {leader_s:.1f} s, a commit after {commit_s:.1f} s")
    return commit_s, leader_s


def measure_losses(cluster: ThreeMachines, rounds: int, table: TextTable) -> None:
    probe = WriteProbe(partial(connect, cluster.hosts, cluster.password))
    for loss, title in ((killed, "machine killed"), (without_power, "machine without power")):
        commits, leaders = zip(*(loss_s(cluster, probe, loss) for _ in range(rounds)), strict=True)
        table.add(f"{title}, to the next commit", f"{spread(commits, 1)} s")
        table.add(f"{title}, to the next leader", f"{spread(leaders, 1)} s")
    probe.stop()
    if lost := probe.lost():
        raise BenchFailed(f"{len(lost)} acknowledged rows are lost")


def measure(options: argparse.Namespace, table: TextTable, costs: TextTable, _folder: Path) -> None:
    parts = options.only or PARTS
    if {"join", "loss"} & set(parts):
        with ExitStack() as undoing:
            cluster = ThreeMachines(undoing, EngineName.POSTGRES)
            if options.keep_logs:
                undoing.callback(cluster.keep_logs, options.keep_logs)
            cluster.create_deployment()
            if "join" in parts:
                fill(cluster, options.size)
            times = [join_s(cluster, host) for host in cluster.hosts[1:]]
            if "join" in parts:
                title = f"join, until the machine has its copies of {options.size / 1e9:.2g} GB"
                table.add(title, f"{spread(times, 1)} s")
            if "loss" in parts:
                cluster.until_grown()
                measure_losses(cluster, options.losses, table)
    if "cost" in parts:
        machines_cost.measure(options.rounds, options.seconds, costs)


def main() -> int:
    parser = parser_of("bench.operations.machines", __doc__)
    parser.add_argument("--only", choices=PARTS, action="append", help="may be repeated")
    parser.add_argument("--size", type=parse_size, default="1GB", help="of the table (default %(default)s)")
    parser.add_argument("--losses", type=int, default=2, help="of each kind (default %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="of TPC-B (default %(default)s)")
    parser.add_argument("--seconds", type=int, default=3, help="of each turn (default %(default)s)")
    parser.add_argument("--keep-logs", type=Path, metavar="DIR", help="copy the three machines' logs there")
    options, table = parser.parse_args(), TextTable(("Measurement", "Median (range)"))
    costs = TextTable(machines_cost.COLUMNS)
    return report({"machines": [table], "tls": [costs]}, options, partial(measure, options, table, costs))


if __name__ == "__main__":
    sys.exit(main())
