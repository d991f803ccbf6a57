"""The parts of this benchmark that measure real deployments. Each deployment is a column of the table."""

import argparse
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Final

from bench.harness.script import matching, say
from bench.harness.tables import TextTable
from bench.many_groups.data import copy_of, fill_sparse, fill_spread
from bench.many_groups.steps import BUFFERS, Figure, Recovery, Usage, timed

STEPS: Final[dict[str, type[Usage | Recovery]]] = {
    **dict.fromkeys(("idle", "status", "metrics", "tpcb", "memory"), Usage),
    **dict.fromkeys(("restart", "clone", "backup", "repair", "failover", "backtrack"), Recovery),
    "growth": Usage,
}
"""In the order in which they run. Those that leave an instance, a volume or a table behind come last."""

_USUAL_STEPS: Final = {"deployment": "", "largest": "^(?!backup|repair)", "spread": "tpcb"}

_BUFFER_MIB_PER_SCALE: Final = 5
"""A third of the tables."""


def columns(counts: Iterable[int]) -> tuple[str, ...]:
    return "Measurement", *(f"{count:,} groups" if count > 1 else "1 group" for count in counts)


class _Results:
    """Fills the table as figures arrive, so that an interrupted run prints them. Ratios are to the first column."""

    def __init__(self, table: TextTable) -> None:
        self._table = table
        self._cells: dict[str, list[str]] = {}
        self._first: dict[str, float] = {}

    def add(self, column: int, figures: Iterable[Figure], suffix: str = "") -> None:
        for name, value, unit in figures:
            name += suffix
            text = f"{value:,.{2 if value < 10 else 0}f} {unit}".strip()
            if column == 0:
                self._first[name] = value
            elif first := self._first.get(name):
                text += f" ({value / first:.2f})"
            say(f"{self._table.columns[column + 1]}: {name}: {text}")
            self._cells.setdefault(name, [""] * (len(self._table.columns) - 1))[column] = text
            self._table.rows[:] = [(name, *cells) for name, cells in self._cells.items()]


def measure(settings: argparse.Namespace, counts: list[int], table: TextTable, work: Path) -> None:
    results, is_spread = _Results(table), settings.part == "spread"
    steps = matching(settings.only or _USUAL_STEPS[settings.part], STEPS)
    all_nodes = settings.nodes or ([6, 12] if is_spread else [6])
    for nodes in all_nodes:
        suffix = f", {nodes} nodes" if len(all_nodes) > 1 else ""
        for column, groups in enumerate(counts):
            name, fill, buffers = f"groups-{groups}-on-{nodes}", partial(fill_sparse, groups, nodes), BUFFERS
            if is_spread:
                name, fill = (
                    f"{name}-scale-{settings.scale}",
                    partial(fill_spread, groups, nodes, settings.scale),
                )
                buffers = f"{_BUFFER_MIB_PER_SCALE * settings.scale}MB"
            with copy_of(name, fill, buffers, settings, work) as side:
                if settings.rounds:
                    results.add(column, [Figure("start of the deployment", timed(side.up))], suffix)
                    for step in steps:
                        results.add(column, getattr(STEPS[step](side, settings), step)(), suffix)
