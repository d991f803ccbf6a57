"""Generates the chart and the throughput tables of docs/reference/benchmarks.md from bench/results/.

It also lists the deviations in bench/README.md.
It replaces the text between `<!-- bench: NAME -->` and the next `<!-- end -->`. A row without a result is left out.
"""

import argparse
import re
from collections import ChainMap, defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from bench.chart import Bar, Panel, svg
from bench.harness.errors import BenchFailed
from bench.harness.result_files import read_results
from bench.harness.tables import TextTable, rows_of

_DOCS: Final = Path(__file__).resolve().parents[1] / "docs"
PAGE: Final = _DOCS / "reference/benchmarks.md"
README: Final = Path(__file__).resolve().with_name("README.md")
CHART: Final = _DOCS / "benchmarks.svg"

Results = Mapping[str, str]


class Figure(NamedTuple):
    """A comparison on one machine: its label, and its file, row and peer in the results."""

    label: str
    result: str
    workload: str
    peer: str


_TWO, _SIX, _MYSQL = "PostgreSQL, 1 of 2", "PostgreSQL, 4 of 6", "MySQL, 2 of 2"
_PEERS: Final = {_TWO: "two standbys", _SIX: "six standbys", _MYSQL: "two replicas"}
_ONE_MACHINE: Final = (
    Figure("TPC-B, busy", "sustained", "TPC-B", _TWO),
    Figure("TPC-B, busy", "sustained", "TPC-B", _SIX),
    Figure("Read-heavy, busy", "read-heavy", "read-heavy", _SIX),
    Figure("TPC-B, small, one client", "commits", "TPC-B, 1 client", _SIX),
    Figure("Reads by key, small, eight clients", "commits", "selects", _SIX),
    Figure("COPY, small, one client", "commits", "COPY", _SIX),
    Figure("MySQL read-write, busy", "mysql-sustained", "read-write", _MYSQL),
    Figure("MySQL write-only, small", "mysql", "write-only, 16", _MYSQL),
)
_CLOUD_COLUMNS: Final = (
    *("Database", "Memory, MiB", "tps (range)", "Ratio", "Worst minute", "p99, ms (range)", "Lag p95, s"),
    *(
        "Disk reads",
        "Between zones, KiB",
        "After the load, GB",
        "At the end, GB",
        "History to WAL",
        "Cores busy",
    ),
)
_NOTE: Final = re.compile(r"^- (?!Command:|Measured:|Machine:)(?:Deviation: )?(.+)$", re.MULTILINE)
_NAMES_MAX: Final = 4


def _number(cell: str) -> float:
    return float(cell.split()[0].replace(",", ""))


def one_machine(results: Results) -> tuple[str, list[Bar]]:
    """Return the table and the bars of the comparisons on one machine."""
    table, bars = TextTable(("Workload", "Peer", "Ratio (range)", "Sixfold's rate", "Result file")), []
    for label, result, workload, peer in _ONE_MACHINE:
        for row in rows_of(results.get(result, ""), "Workload"):
            if row["Workload"].startswith(workload) and peer in row:
                ratio = row.get(f"Ratio to {peer}") or row["Ratio (range)"]
                table.add(label, _PEERS[peer], ratio, row["Sixfold"], f"`{result}`")
                bars.append(Bar(label, _number(ratio), f"against {_PEERS[peer]}"))
    return table.compact() if bars else "", bars


def _sides(result: str) -> list[dict[str, str]]:
    """Return all figures of each database in a result of bench/cloud/. A column without values may be missing."""
    tables = (rows_of(result, first) for first in ("Second half", "Three disks", "Database"))
    return [dict(ChainMap(*rows)) for rows in zip(*filter(None, tables), strict=True)]


def three_machines(results: Results) -> tuple[str, list[Bar]]:
    """Return the table and the bars of the runs of bench/cloud/. PostgreSQL with equal memory comes first."""
    table, notes, bars = TextTable(("Run", *_CLOUD_COLUMNS)), "", []
    for name in sorted(results, key=lambda each: ("mysql" in each, "equal-memory" not in each, each)):
        for run in rows_of(results[name], "Conditions"):
            load = run["Conditions"].replace("oltp_read_write", "MySQL read-write")
            load = load[0].upper() + load[1:]
            sides = _sides(results[name])
            rate = f"{run['Requests per second of a disk']} requests/s"
            title = f"{load}; {run['Minutes']} min, {rate}"
            title += f", {delay_ms} ms" if float(delay_ms := run.get("Round trip, ms", 0)) else ""
            for side in sides:
                cells = (side.get(column, "") for column in _CLOUD_COLUMNS)
                table.add(title if side is sides[0] else "", *cells)
            label = sides[-1]["Database"].replace("Sixfold", load.replace(" read-write", ""))
            memory = "equal" if sides[0]["Memory, MiB"] == sides[-1]["Memory, MiB"] else "more"
            bars.append(Bar(label, _number(sides[-1]["Ratio"]), f"{rate}, {memory} memory"))
            if "slow disk" in load:
                notes += _slow_disk_note(sides)
    return table.compact() + notes if bars else "", bars


def _slow_disk_note(sides: list[dict[str, str]]) -> str:
    factors = (f"{each['p99, second half to second quarter']} ({each['Database']})" for each in sides)
    return f"\nWhen the writer's disk slows to a tenth, p99 changes by a factor of {' and '.join(factors)}.\n"


def deviations(results: Results) -> str:
    """List the notes at the top of the results. One that several results share appears once."""
    names = defaultdict[str, list[str]](list)
    for name, text in results.items():
        for note in _NOTE.findall(text):
            names[note].append(f"`{name}`")
    return "".join(
        f"- {', '.join(each) if len(each) <= _NAMES_MAX else f'{len(each)} results'}: {note}\n"
        for note, each in names.items()
    )


def with_section(page: str, name: str, text: str) -> str:
    """Replace a section. Blank lines surround the text, because MkDocs would take an adjacent marker for a row of a
    table."""
    found = re.search(f"<!-- bench: {re.escape(name)} -->\n(.*?)<!-- end -->", page, re.DOTALL)
    if found is None:
        raise BenchFailed(f"The markers of the section {name!r} are missing. Restore them.")
    text = text or "None is recorded.\n"
    return f"{page[: found.start(1)]}\n{text}\n{page[found.end(1) :]}"


def generated(results: Results) -> dict[Path, str]:
    """Return the contents of the page, bench/README.md and the chart."""
    (cloud, cloud_bars), (local, bars) = three_machines(results), one_machine(results)
    panels = (
        Panel(
            "Three machines, against two standbys or replicas",
            "The machines and disks are simulated. The tables exceed the memory. One run each.",
            cloud_bars,
        ),
        Panel(
            "One machine, limited by CPU",
            "All processes share the cores and one disk, without a memory limit. Busy tables exceed the buffers; small ones fit.",
            bars,
        ),
    )
    page = PAGE.read_text()
    for name, text in (("cloud", cloud), ("one-machine", local)):
        page = with_section(page, name, text)
    return {
        PAGE: page,
        README: with_section(README.read_text(), "deviations", deviations(results)),
        CHART: svg(
            "Sixfold's throughput, as a ratio to replicated PostgreSQL or MySQL (higher is better)", panels
        ),
    }


def write() -> None:
    for file, text in generated(read_results()).items():
        file.write_text(text)
        print(f"wrote {file}")


if __name__ == "__main__":
    argparse.ArgumentParser(prog="python -m bench.page", description=__doc__).parse_args()
    write()
