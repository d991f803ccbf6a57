"""Plots capacity against a varying load: pgbench's selects at changing rates. It takes two and a half minutes."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path
from statistics import mean
from typing import Any, Final, NamedTuple

from bench.databases.pgbench import tps_of
from bench.databases.side import PROGRAMS
from bench.databases.sixfold_side import REPOSITORY, SixfoldSide, sixfold_side
from bench.harness.commands import run
from bench.harness.errors import BenchFailed
from bench.harness.script import parser_of, report
from bench.harness.tables import TextTable
from clients.deployment.access import control_address
from clients.deployment.control_client import ControlClient
from cluster.capacity import CORES_PER_ACU

MAX_ACU: Final = 4
PHASES: Final = ((5, 0), (15, 2000), (15, 8000), (50, 0), (12, 8000), (43, 500))
"""Each phase's duration in seconds, and its selects per second."""

_POLL_S: Final = 0.25


class Sample(NamedTuple):
    """The writer's capacity and CPU counter at one point in time."""

    time_s: float
    acus: float
    age_s: float
    cpu_s: float


class Phase(NamedTuple):
    """A period of constant load, with the requested and the achieved selects per second."""

    begin_s: float
    end_s: float
    asked: int
    answered: float


def measure(port: int, picture: Path, table: TextTable, folder: Path) -> None:
    with sixfold_side(folder / "sixfold", port, "128MB") as side, ThreadPoolExecutor(1) as thread:
        side.up()
        run([PROGRAMS / "pgbench", "-i", "-q", side.dsn])
        side.command("clusters", "set", "--max-acu", str(MAX_ACU))
        samples, began_s = [], time.monotonic()
        load = thread.submit(_make_load, side, began_s)
        with ControlClient(control_address(side.folder.path)) as client:
            while not load.done():
                time.sleep(_POLL_S)
                found = client.instance_status(side.folder.load().instances[0].address, 5.0)
                if found is None or (found.capacity.why_not and not found.capacity.limited):
                    raise BenchFailed(found.capacity.why_not if found else "the writer does not answer")
                counts = found.counts
                samples.append(
                    Sample(time.monotonic() - began_s, found.capacity.acus, counts.age_s, counts.cpu_s)
                )
    for each in load.result():
        acus = mean(it.acus for it in samples if each.begin_s <= it.time_s < each.end_s)
        table.add(
            f"{each.begin_s:.0f} to {each.end_s:.0f}", str(each.asked), f"{each.answered:.0f}", f"{acus:.1f}"
        )
    _draw([each for each in samples if each.acus], load.result(), picture)


def _make_load(side: SixfoldSide, began_s: float) -> list[Phase]:
    phases = []
    for seconds, rate in PHASES:
        begin_s, answered = time.monotonic() - began_s, 0.0
        if rate:
            options = ("-n", "-S", "-c", "4", "-R", str(rate), "-T", str(seconds))
            answered = tps_of(run([PROGRAMS / "pgbench", *options, side.dsn]))
        else:
            time.sleep(seconds)
        phases.append(Phase(begin_s, time.monotonic() - began_s, rate, answered))
    return phases


def _draw(samples: list[Sample], phases: list[Phase], picture: Path) -> None:
    import_module("matplotlib").use("Agg")
    pyplot: Any = import_module("matplotlib.pyplot")
    figure, (above, below) = pyplot.subplots(
        2, sharex=True, figsize=(8, 4), layout="constrained", height_ratios=(1, 2)
    )
    edges = [*(each.begin_s for each in phases), phases[-1].end_s]
    above.stairs([each.answered for each in phases], edges, fill=True, color="0.7")
    above.set_ylabel("selects/s")
    counted = list({each.age_s: each for each in reversed(samples)}.values())[::-1]
    used = [(b.cpu_s - a.cpu_s) / (b.age_s - a.age_s) / CORES_PER_ACU for a, b in pairwise(counted)]
    below.stairs(used, [each.time_s for each in counted], fill=True, color="0.7", label="CPU in use")
    below.step([it.time_s for it in samples], [it.acus for it in samples], where="post", label="capacity")
    below.set(xlabel="seconds", ylabel="ACUs", xlim=(0, edges[-1]), ylim=(0, 1.25 * MAX_ACU))
    below.legend(loc="upper right", ncols=2, frameon=False)
    for axes in (above, below):
        axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(picture, dpi=100)


def main() -> int:
    parser = parser_of("bench.resources.acus", __doc__)
    parser.add_argument("--picture", type=Path, default=REPOSITORY / "docs/capacity.png")
    settings = parser.parse_args()
    if find_spec("matplotlib") is None:
        parser.error("it draws with matplotlib, which `make bench NAME=acus` installs")
    table = TextTable(("seconds", "selects a second, asked", "answered", "mean ACUs"))
    return report(
        {"capacity": [table]},
        settings,
        partial(measure, settings.base_port, settings.picture, table),
    )


if __name__ == "__main__":
    raise SystemExit(main())
