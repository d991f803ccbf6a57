"""Measures how costs grow with the number of protection groups. --part selects the subject:

control     CPU time of a control plane with 100 storage nodes: while idle, for single operations, and when a node
            is lost. Its loop and its metadata are real. The nodes and the clock are simulated. Takes a minute.
node        CPU time of one storage node with empty segments: for an open, a fork, and its periodic work. Takes a minute.
deployment  Real deployments in which about ten small groups hold the database, and each other group one page.
            --only selects the measurements. Backup and repair take longest, because they copy every group.
largest     The same with 13,108 groups, and without backup and repair unless --only selects them.
spread      Busy TPC-B with its tables spread over many groups, on 6 and 12 nodes.
"""

import argparse
import asyncio
from functools import partial
from itertools import product
from pathlib import Path
from typing import Final

import uvloop

from bench.harness.script import parser_of, positive, report
from bench.harness.tables import TextTable
from bench.many_groups import control, deployment, node
from runtime import logs

PARTS: Final = {
    "control": ("many-groups", [1000, 13_108]),
    "node": ("many-groups-node", [10, 100, 1000, 13_108]),
    "deployment": ("many-groups-deployment", [1, 1000]),
    "largest": ("many-groups-largest", [1, 13_108]),
    "spread": ("many-groups-spread", [1, 100]),
}
"""Each part's result file, and its default numbers of groups."""


def measure(settings: argparse.Namespace, counts: list[int], table: TextTable, folder: Path) -> None:
    logs.configure(folder / "events.log")
    if settings.part == "node":
        for groups in counts:
            table.add(*uvloop.run(node.measure(groups, folder)))
    elif settings.part == "control":
        for nodes, groups in product(settings.nodes or [100], counts):
            table.add(*asyncio.run(control.measure(groups, nodes, folder)))
    else:
        deployment.measure(settings, counts, table, folder)


def main() -> int:
    parser = parser_of("bench.many_groups", __doc__)
    add, steps = parser.add_argument, ", ".join(deployment.STEPS)
    add("groups", type=positive, nargs="*", help="the numbers of groups to measure")
    add("--part", choices=PARTS, default="control", help="(default %(default)s)")
    add("--nodes", type=positive, action="append", help="the number of storage nodes; may be repeated")
    add("--only", metavar="REGEX", default="", help=f"measure the matching ones of: {steps}")
    add("--keep", type=Path, metavar="FOLDER", help="keep the filled deployments there, and reuse them")
    add(
        "--rounds",
        type=int,
        default=1,
        help="of TPC-B, failover and clone; 0 only fills (default %(default)s)",
    )
    add("--seconds", type=positive, default=10, help="of TPC-B and of idling (default %(default)s)")
    add("--wait", type=positive, default=20, help="seconds until a deployment is idle (default %(default)s)")
    add("--scale", type=positive, default=25, help="of the spread tables (default %(default)s)")
    settings = parser.parse_args()
    section, usual = PARTS[settings.part]
    counts = settings.groups or usual
    in_process = {"control": control.COLUMNS, "node": node.COLUMNS}
    table = TextTable(in_process.get(settings.part) or deployment.columns(counts))
    return report({section: [table]}, settings, partial(measure, settings, counts, table))


if __name__ == "__main__":
    raise SystemExit(main())
