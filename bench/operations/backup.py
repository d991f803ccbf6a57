"""Measures a backup to a directory: its lag, its cost for clients and storage nodes, and the time of a restore.

make bench NAME=backup ARGS="--size 200MB"
"""

import argparse
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Final, NamedTuple

from bench.databases import pgbench
from bench.databases.load import SETUP, TABLE, copy_rows
from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.errors import BenchFailed
from bench.harness.processes import cpu_seconds, until_idle
from bench.harness.rounds import spread
from bench.harness.script import parser_of, report, say
from bench.harness.tables import TextTable
from clients.deployment.cluster_status import status_of
from proto.archive_pb2 import BackupStatus
from sixfold.display.output import size_text
from sixfold.local.layout import parse_size
from volume.limits import MIB

POLL_S: Final = 0.5
WAIT_S_MAX: Final = 600.0
BUFFERS: Final = "512MB"


class Turn(NamedTuple):
    """The results of one TPC-B run, with or without a backup."""

    tps: float
    nodes_cpu_s: float
    """The storage nodes' CPU time per transaction."""
    behind_s: float


def until(side: SixfoldSide, condition: Callable[[BackupStatus], bool]) -> BackupStatus:
    deadline = time.monotonic() + WAIT_S_MAX
    while not condition(found := status_of(side.folder).backup):
        if time.monotonic() > deadline:
            raise BenchFailed(f"the backup does not catch up: {found.held_by}")
        time.sleep(POLL_S)
    return found


def has_base_backup(backup: BackupStatus) -> bool:
    return backup.log_bytes < 8 * MIB and not backup.copy_bytes_total


def turn(side: SixfoldSide, location: str, seconds: int) -> Turn:
    side.command("backups", "enable", "--yes", location, "--wait")
    until(side, has_base_backup)
    until_idle(side.pids(), sample_s=POLL_S)
    nodes = [each.pid for each in status_of(side.folder).processes if each.role == "storage"]
    cpu_s, began_s, behind_s = cpu_seconds(nodes), time.time(), 0.0
    with ThreadPoolExecutor() as pool:
        running = pool.submit(pgbench.measure, side, pgbench.TPCB_16, seconds)
        while not wait([running], POLL_S).done and time.time() < began_s + seconds:
            last_s = max(began_s, status_of(side.folder).backup.last_commit_s)
            behind_s = max(behind_s, time.time() - last_s)
    done = running.result()
    return Turn(done.tps, (cpu_seconds(nodes) - cpu_s) / done.transactions, behind_s)


def measure_load(side: SixfoldSide, location: str, settings: argparse.Namespace, table: TextTable) -> None:
    pgbench.fill(side)
    pairs = []
    for number in range(settings.rounds):
        say(f"TPC-B, round {number + 1}")
        order = (location, "off") if number % 2 else ("off", location)
        found = {each: turn(side, each, settings.seconds) for each in order}
        pairs.append((found[location], found["off"]))
    table.add("longest backup lag, TPC-B with 16 clients", f"{max(on.behind_s for on, _ in pairs):.1f} s")
    table.add("throughput, ratio to no backup", spread([on.tps / off.tps for on, off in pairs]))
    ratios = [on.nodes_cpu_s / off.nodes_cpu_s for on, off in pairs]
    table.add("CPU of the storage nodes, ratio to no backup", spread(ratios))


def measure_copy(side: SixfoldSide, location: str, size: str, table: TextTable) -> None:
    say(f"COPY of {size}")
    side.command("backups", "enable", "--yes", location, "--wait")
    with side.connect() as connection:
        connection.execute(SETUP)
        copy_rows(connection, parse_size(size))
    ended_s, vdl = time.monotonic(), status_of(side.folder).vdl
    until(side, lambda backup: backup.lsn >= vdl)
    table.add(f"end of a COPY of {size} until the backup has it", f"{time.monotonic() - ended_s:.1f} s")
    found = until(side, has_base_backup)
    table.add("end of that COPY until the base backup is complete", f"{time.monotonic() - ended_s:.1f} s")
    table.add("size of the backup", size_text(found.size_bytes))


def measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    location = str(folder / "backup")
    with sixfold_side(folder / "sixfold", settings.base_port, BUFFERS) as side:
        side.up()
        if settings.rounds:
            measure_load(side, location, settings, table)
        measure_copy(side, location, settings.size, table)
    say("restore")
    with sixfold_side(folder / "restored", settings.base_port, BUFFERS) as side:
        began_s = time.monotonic()
        side.command("restore", "--from", location, "main", "--base-port", str(settings.base_port))
        with side.connect() as connection:
            if connection.execute(f"SELECT body FROM {TABLE} WHERE id = 1").fetchone() is None:
                raise BenchFailed("the restored table is empty")
        table.add("restore, to the first query", f"{time.monotonic() - began_s:.1f} s")


def main() -> int:
    parser = parser_of("bench.operations.backup", __doc__)
    parser.add_argument("--size", default="1GB", help="of the COPY (default %(default)s)")
    parser.add_argument("--rounds", type=int, default=2, help="of TPC-B (default %(default)s)")
    parser.add_argument(
        "--seconds", type=int, default=12, help="of a turn; a base backup follows 256 MiB of log"
    )
    settings = parser.parse_args()
    table = TextTable(("Measurement", "Result"))
    return report({"backup": [table]}, settings, lambda folder: measure(settings, table, folder))


if __name__ == "__main__":
    raise SystemExit(main())
