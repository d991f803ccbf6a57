"""The part of many_groups.py that measures a real deployment, whose data is divided into small protection groups."""

import json
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from bench.commands import run
from bench.errors import BenchFailed
from bench.processes import cpu_seconds, memory_bytes, until_idle
from bench.script import say
from bench.side import PROGRAMS
from bench.sixfold_side import SixfoldSide, sixfold_side
from runtime.loops import poll_until_blocking
from volume.limits import MIB, PAGE_SIZE_BYTES
from volume.quorum import COPIES

COLUMNS: Final = (
    "Groups",
    "Load",
    "TPC-B (fast path)",
    "Idle CPU",
    "Memory",
    "Status",
    "Node restart",
    "Failover",
    "Snapshot",
    "Clone",
)

_IDLE_AFTER_S: Final = 40.0
_SAMPLE_S: Final = 20
_WAIT_S: Final = 1800.0
_BLOCK_BYTES: Final = 8192


def _status(side: SixfoldSide) -> Any:
    return json.loads(side.command("status", "--json"))


def _execute(side: SixfoldSide, *statements: str) -> None:
    with side.connect() as connection:
        for statement in statements:
            connection.execute(statement.encode())


def _timed(work: Callable[[], object]) -> str:
    began_s = time.monotonic()
    work()
    return f"{time.monotonic() - began_s:.1f} s"


def _load(side: SixfoldSide, volume_bytes: int) -> None:
    """Create pgbench's tables, and fill most of the rest with blocks of one row each, which cost little WAL."""
    run([PROGRAMS / "pgbench", "-i", "-q", "-s", "2", "-I", "dtGvp", side.dsn], timeout_s=_WAIT_S)
    _execute(
        side, "CREATE TABLE padding (t text) WITH (fillfactor = 10, autovacuum_enabled = off)", "CHECKPOINT"
    )
    rows = int(0.8 * (volume_bytes - int(_status(side)["volume"]["used_up_to"]))) // _BLOCK_BYTES
    _execute(
        side, f"INSERT INTO padding SELECT repeat('x', 700) FROM generate_series(1, {rows})", "CHECKPOINT"
    )


def _tpcb(side: SixfoldSide) -> str:
    before = side.commits()
    output = run([PROGRAMS / "pgbench", "-n", "-c", "4", "-T", str(_SAMPLE_S), side.dsn])
    after, tps = side.commits(), re.search(r"tps = (\S+)", output)
    if not (before and after and tps):
        raise BenchFailed("pgbench or the writer has reported no commits")
    share = (after.fast_path - before.fast_path) / (after.total - before.total)
    return f"{float(tps[1]):,.0f} tps ({100 * share:.0f} %)"


def _idle_cpu(side: SixfoldSide) -> str:
    time.sleep(_IDLE_AFTER_S)
    before_s = cpu_seconds(side.pids())
    time.sleep(_SAMPLE_S)
    return f"{100 * (cpu_seconds(side.pids()) - before_s) / _SAMPLE_S:.1f} %"


def _node_restart(side: SixfoldSide) -> str:
    """Measure from the restart of a killed node until the writer streams to it again."""
    writer = _status(side)["writer"]
    log = side.folder.data_dir(writer) / "log" / f"{writer}.log"

    def connections() -> int:
        return sum('"node.connected"' in line and '"s3"' in line for line in log.read_text().splitlines())

    def restart() -> None:
        before = connections()
        side.command("faults", "restart", "s3")
        if not poll_until_blocking(lambda: connections() > before, 0.1, _WAIT_S):
            raise BenchFailed("the writer has not connected to s3 again")

    side.command("faults", "kill", "s3")
    return _timed(restart)


def _failover(side: SixfoldSide) -> str:
    """Measure from the kill of an idle writer until the next commit."""
    side.command("instances", "add")
    _execute(side, "CHECKPOINT")
    side.command("faults", "kill", _status(side)["writer"])
    return _timed(lambda: _execute(side, "INSERT INTO padding VALUES ('')"))


def measure(groups: int, folder: Path, base_port: int, nodes: int, volume_mib: int) -> list[str]:
    """Return a row of the table. The volume gets about this many groups; the row has the exact number."""
    segment_bytes = volume_mib * MIB // groups // PAGE_SIZE_BYTES * PAGE_SIZE_BYTES
    with sixfold_side(folder / str(groups), base_port, "128MB") as side:
        side.up(0, *(("--segment-size", str(segment_bytes)) if groups > 1 else ()))
        for _ in range(COPIES, nodes):
            side.command("nodes", "add")
        steps: list[Callable[[], str]] = [
            lambda: _timed(lambda: _load(side, volume_mib * MIB)),
            lambda: _tpcb(side),
            lambda: _idle_cpu(side),
            lambda: f"{memory_bytes(side.pids()) // MIB:,} MiB",
            lambda: _timed(lambda: side.command("status")),
            lambda: _node_restart(side),
            lambda: _failover(side),
            lambda: _timed(lambda: side.command("snapshots", "create", "snapshot")),
            lambda: _timed(lambda: side.command("clone", "copy")),
        ]
        row = []
        for column, step in zip(COLUMNS[1:], steps, strict=True):
            until_idle(side.pids(), longest_s=_SAMPLE_S / 2)
            row.append(step())
            say(f"{groups} groups: {column}: {row[-1]}")
        return [f"{int(_status(side)['volume']['groups']):,}", *row]
