"""Measures the CPU time of an idle deployment, as `make up` starts it. Takes five minutes."""

import time
from functools import partial
from pathlib import Path
from typing import Final

from bench.processes import cpu_seconds
from bench.rounds import spread
from bench.script import parser_of, report, say
from bench.sixfold_side import sixfold_side
from bench.tables import TextTable

SETTLE_S: Final = 210.0
"""PostgreSQL analyses a new database, and writes checkpoints. Then the nodes compact these changes."""

ROUNDS: Final = 3
ROUND_S: Final = 30.0


def measure(port: int, table: TextTable, folder: Path) -> None:
    with sixfold_side(folder / "sixfold", port, "512MB") as side:
        side.up(readers=1)
        say(f"waiting {SETTLE_S:.0f} s until the new cluster has finished its background work")
        time.sleep(SETTLE_S)
        percents = []
        for _ in range(ROUNDS):
            before = cpu_seconds(side.pids())
            time.sleep(ROUND_S)
            percents.append(100 * (cpu_seconds(side.pids()) - before) / ROUND_S)
    table.add("writer and reader", spread(percents, digits=1))


def main() -> int:
    settings = parser_of("bench.idle", __doc__).parse_args()
    table = TextTable(("Deployment", "All processes, % of a core (range)"))
    return report({"idle": [table]}, settings, partial(measure, settings.base_port, table))


if __name__ == "__main__":
    raise SystemExit(main())
