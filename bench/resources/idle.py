"""Measures the CPU time of an idle deployment, as `make up` starts it. Takes five minutes.

With --clones, the deployment has a writer and that many running clones without clients. The script then also measures the
memory before the clones, with them, and after they are deleted.
"""

import argparse
import time
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from bench.databases.sixfold_side import SixfoldSide, sixfold_side
from bench.harness.processes import ProcessClass, cpu_seconds_by_class, memory_bytes_by_class
from bench.harness.rounds import spread
from bench.harness.script import add_wait_option, parser_of, positive, report, say
from bench.harness.tables import TextTable
from runtime import pids
from volume.limits import MIB

ROUNDS: Final = 3
RELEASE_S: Final = 15.0
"""Storage nodes drop the segments of a deleted volume, and idle processes return their free memory."""

KINDS: Final = {
    ProcessClass.STORAGE_NODES: "storage nodes",
    ProcessClass.WRITER_INSTANCE: "instances",
    ProcessClass.WRITER_ENGINE: "engines",
    ProcessClass.CONTROL_PLANE: "control plane",
    ProcessClass.OTHERS: "others",
}


def classes(side: SixfoldSide) -> dict[int, ProcessClass]:
    """Classify the processes. The fork server counts as part of the agent, and a watchdog as part of its
    instance."""
    by_role = {
        "storage": ProcessClass.STORAGE_NODES,
        "instance": ProcessClass.WRITER_INSTANCE,
        "control": ProcessClass.CONTROL_PLANE,
    }
    spec = side.folder.load()
    kinds = {each.id: by_role.get(each.role, ProcessClass.OTHERS) for each in spec.processes}
    kinds[spec.agent] = ProcessClass.OTHERS
    return {alive.pid: kind for id, kind in kinds.items() if (alive := pids.find(side.folder, id))}


def by_kind(values: Mapping[ProcessClass, float]) -> list[float]:
    """Return the sum, and then a value for each of KINDS."""
    values = dict(values)
    engines = values.pop(ProcessClass.WALSENDERS, 0.0) + values.get(ProcessClass.WRITER_ENGINE, 0.0)
    values[ProcessClass.WRITER_ENGINE] = engines
    return [sum(values.values()), *(values.get(kind, 0.0) for kind in KINDS)]


def cpu_cells(side: SixfoldSide, settings: argparse.Namespace) -> list[str]:
    """Measure the CPU use in percent of a core, in total and by kind of process."""
    say(f"waiting {settings.wait} s until the deployment has finished its background work")
    time.sleep(settings.wait)
    roots, rounds = classes(side), []
    for _ in range(ROUNDS):
        before, began_s = by_kind(cpu_seconds_by_class(roots)), time.monotonic()
        time.sleep(settings.seconds)
        after, seconds = by_kind(cpu_seconds_by_class(roots)), time.monotonic() - began_s
        rounds.append([100 * (new - old) / seconds for old, new in zip(before, after, strict=True)])
    total, *kinds = zip(*rounds, strict=True)
    return [spread(total), *(f"{sum(each) / ROUNDS:.2f}" for each in kinds)]


def memory_cells(side: SixfoldSide) -> list[str]:
    return [f"{size / MIB:,.0f}" for size in by_kind(memory_bytes_by_class(classes(side)))]


def measure_clones(
    side: SixfoldSide, settings: argparse.Namespace, cpu: TextTable, memory: TextTable
) -> None:
    names = [f"clone{number}" for number in range(settings.clones)]
    side.up(readers=0)
    for database in ("template1", "postgres", "main"):
        # Otherwise the autovacuum of each clone would do this within its first minutes.
        with side.connect(database) as connection:
            connection.execute("VACUUM ANALYZE")
            connection.execute("CHECKPOINT")
    memory.add("before the clones", *memory_cells(side))
    say(f"creating {len(names)} clones")
    for name in names:
        side.command("clone", name)
    cpu.add(f"writer and {len(names)} clones", *cpu_cells(side, settings))
    memory.add(f"with {len(names)} clones", *memory_cells(side))
    for name in names:
        side.command("clusters", "delete", "--yes", name)
    time.sleep(RELEASE_S)
    memory.add("after deleting them", *memory_cells(side))


def measure(settings: argparse.Namespace, tables: Sequence[TextTable], folder: Path) -> None:
    cpu, memory = tables
    with sixfold_side(
        folder / "sixfold", settings.base_port, "128MB" if settings.clones else "512MB"
    ) as side:
        if settings.clones:
            measure_clones(side, settings, cpu, memory)
        else:
            side.up(readers=1)
            cpu.add("writer and reader", *cpu_cells(side, settings))


def main() -> int:
    parser = parser_of("bench.resources.idle", __doc__)
    parser.add_argument("--clones", type=positive, metavar="N", help="measure N idle clones, and no reader")
    add_wait_option(parser)
    parser.add_argument("--seconds", type=positive, default=30, help="of each round (default %(default)s)")
    settings = parser.parse_args()
    tables = [
        TextTable(("CPU, % of a core", "all (range)", *KINDS.values())),
        TextTable(("Memory (PSS), MiB", "all", *KINDS.values())),
    ]
    section = "idle-clones" if settings.clones else "idle"
    return report({section: tables}, settings, partial(measure, settings, tables))


if __name__ == "__main__":
    raise SystemExit(main())
