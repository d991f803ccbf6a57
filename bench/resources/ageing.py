"""Measures the longest step of each kind of work on an event loop, in CPU time, with the state of an old deployment.

Each part builds that state from stand-ins in this process, and then runs the real code on it.
A segment's history is limited to about 2,000 layers. Without that limit, TPC-B at 590 transactions a second adds 8,800 a day.
"""

import argparse
import asyncio
import gc
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness.script import parser_of, positive, report
from bench.harness.tables import TextTable
from runtime import logs
from runtime.clock import RealClock
from runtime.files.disk import RealDisk
from runtime.system.memory import postpone_full_collections
from tests.ageing.aged_backup import longest_step_s
from tests.ageing.aged_node import AgedNode
from tests.ageing.repair_steps import repair_step_times
from tests.ageing.step_meter import longest_step


class Step(NamedTuple):
    """The longest step of one kind of work, and the state that it had to handle."""

    name: str
    state: str
    cpu_s: float


async def _layers(settings: argparse.Namespace, folder: Path) -> AsyncIterator[Step]:
    postpone_full_collections()  # as a storage node does
    for deltas in settings.deltas or [2000, 8800]:
        aged = AgedNode(RealDisk(folder / f"layers-{deltas}"), RealClock(), deltas)
        await aged.write_files()
        try:
            for name, work in aged.steps().items():
                gc.freeze()
                yield Step(name, f"{deltas:,} deltas", await longest_step(work))
        finally:
            await aged.node.stop()


async def _repair(settings: argparse.Namespace, folder: Path) -> AsyncIterator[Step]:
    for layers in settings.deltas or [2000, 8800]:
        for name, cpu_s in (await asyncio.to_thread(repair_step_times, layers)).items():
            yield Step(name, f"{layers:,} layers", cpu_s)


async def _backup(settings: argparse.Namespace, folder: Path) -> AsyncIterator[Step]:
    yield Step("prune a backup, plan a restore", "35 days", await asyncio.to_thread(longest_step_s, 35))


PARTS: Final[dict[str, Callable[[argparse.Namespace, Path], AsyncIterator[Step]]]] = {
    "layers": _layers,
    "repair": _repair,
    "backup": _backup,
}


def measure(settings: argparse.Namespace, table: TextTable, folder: Path) -> None:
    async def run() -> None:
        for part in settings.part or PARTS:
            async for step in PARTS[part](settings, folder):
                table.add(step.name, step.state, f"{1000 * step.cpu_s:,.1f} ms")

    logs.configure(folder / "events.log")
    asyncio.run(run())  # the callbacks of uvloop cannot be measured singly


def main() -> int:
    parser = parser_of("bench.resources.ageing", __doc__)
    parser.add_argument("--part", choices=PARTS, action="append", help="may be repeated (default: all)")
    parser.add_argument("--deltas", type=positive, action="append", help="of the segment; may be repeated")
    settings = parser.parse_args()
    table = TextTable(("Work", "State", "Longest step"))
    return report({"ageing": [table]}, settings, partial(measure, settings, table))


if __name__ == "__main__":
    raise SystemExit(main())
