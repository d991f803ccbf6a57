"""Prints what the model predicts for compaction on saturated disks, and for other designs of the layers.

    python -m tests.ageing.amplification [HOURS]

Read amplification is the disk reads of all machines for a transaction. Write amplification is the bytes of all layers to
those of the deltas, and space amplification is the largest current state to its live pages.
"""

import sys
from collections.abc import Callable
from statistics import mean
from typing import Final, NamedTuple

from bench.harness.tables import TextTable
from storage_node.store.disk_share import REQUEST_BYTES
from tests.ageing.disk_model import (
    CLIENTS,
    PER_DELTA,
    SUSTAINED_BYTES,
    TABLE,
    Cache,
    Clients,
    DiskModel,
    Part,
    part_of,
    touched,
    tps_with,
)
from tests.ageing.segment_model import CELL_BYTES, CELL_PAGES, DELTA_BYTES, HOUR_S, Machine
from volume.quorum import COPIES

_LIVE_BYTES: Final = len(TABLE) * CELL_BYTES
_CHANGED: Final = 9000 * SUSTAINED_BYTES / DELTA_BYTES / (len(TABLE) * CELL_PAGES)
"""The share of all pages that one delta changes."""

_BOUND_DELTAS: Final = 96
"""The state is at most three times its pages, so every design rewrites all of them after about this many deltas."""

_FULL_BYTES: Final = 2 * _LIVE_BYTES / _BOUND_DELTAS + SUSTAINED_BYTES


class Design(NamedTuple):
    """An ideal form of a design under uniform updates: its steps take no time, and it repeats after some deltas."""

    layers: Callable[[int], list[int]]
    """Returns the number of flushes in each delta, this many flushes after the image."""
    moved_bytes: Callable[[int], float]
    """Returns what compaction reads and writes for each flush, with this period."""
    periods: tuple[int, ...] = (4, 8, 16, 32, 64)
    has_whole_blocks: bool = False


DESIGNS: Final = {
    "images of all pages": Design(lambda age: [1] * age, lambda it: 2 * _LIVE_BYTES / it + SUSTAINED_BYTES),
    "images of the node's own stripes (a new format)": Design(
        lambda age: [1] * age, lambda it: (2 * _LIVE_BYTES / it + SUSTAINED_BYTES) / COPIES + _FULL_BYTES
    ),
    "deltas merged by size tiers": Design(
        lambda age: [4**tier for tier in range(4) for _ in range(age // 4**tier % 4)],
        lambda _: 3 * 2 * SUSTAINED_BYTES + _FULL_BYTES,
        (_BOUND_DELTAS,),
    ),
    "whole blocks on the home node": Design(
        lambda age: [1] * age, lambda _: 1.5 * _FULL_BYTES, (_BOUND_DELTAS,), has_whole_blocks=True
    ),
}


def _parts(design: Design, age: int, clients: Clients, delta_s: float) -> list[Part]:
    parts, left, flushes = [], 1.0, 0
    pages, ((_, weight),) = clients.pages, clients.reads
    for count in design.layers(age):
        share, flushes = touched(_CHANGED, count), flushes + count
        reads = weight * touched(left * share, pages)
        parts.append(
            part_of(len(TABLE), share, reads, flushes * delta_s, is_delta=not design.has_whole_blocks)
        )
        left *= 1 - share * design.has_whole_blocks
    return [
        *parts,
        part_of(len(TABLE), 1, weight * touched(left, pages), (age + 1) * delta_s, is_delta=False),
    ]


def best_tps(design: Design, clients: Clients) -> float:
    def with_period(period: int) -> float:
        cache, tps = Cache(), 300.0
        for _ in range(6):
            delta_s, ages = PER_DELTA / tps, range(0, period, max(1, period // 13))
            reads = mean(sum(cache.misses(_parts(design, age, clients, delta_s), tps)) for age in ages)
            moved_per_s = design.moved_bytes(period) / delta_s
            tps = (
                tps + tps_with(reads, moved_per_s / REQUEST_BYTES, moved_per_s / Machine().bytes_per_s)
            ) / 2
        return tps

    return max(map(with_period, design.periods))


def main(hours: float = 3) -> None:
    policy = TextTable(
        ("The policy, after its first hour", "tps (range)", "Read", "Write", "Space", "Backlog")
    )
    for name, clients in CLIENTS.items():
        model = DiskModel(clients=clients).run((1 + hours) * HOUR_S)
        (tps, reads), totals = model.mean(HOUR_S, model.now_s), model.totals
        samples = [it for it in model.samples if it.at_s >= HOUR_S]
        rates = [PER_DELTA / it.seconds for it in samples]
        policy.add(
            name,
            f"{tps:.0f} ({min(rates):.0f} to {max(rates):.0f})",
            f"{reads:.1f}",
            f"{1 + totals.image_bytes / totals.delta_bytes:.1f}",
            f"{totals.state_ratio_max:.1f}",
            str(max(it.backlog for it in samples)),
        )
    loads = ("uniform updates", "range scans")
    designs = TextTable(("Ideal design, tps", *loads))
    for name, design in DESIGNS.items():
        designs.add(name, *(f"{best_tps(design, CLIENTS[each]):.0f}" for each in loads))
    print(policy, designs, sep="\n")


if __name__ == "__main__":
    main(*map(float, sys.argv[1:]))
