"""A backup's recurring work grows no faster than what it keeps, and no step of the event loop grows with its log."""

from typing import NamedTuple

import pytest

from tests.ageing.aged_backup import BUSY, CHUNKS_PER_HOUR, LIGHT, MODERATE, AgedBackup, Cost, lines_of
from tests.simulation.virtual_loop import run

_STEP_LINES_MAX = 100_000
"""A line takes about 0.3 µs."""


class _Outcome(NamedTuple):
    objects: int
    bases_per_hour: float
    index_bytes: int
    pruning: Cost
    restore: Cost


async def _age(days: float, chunk_bytes: int) -> _Outcome:
    aged = AgedBackup(days, chunk_bytes)
    await aged.fill()
    await aged.upload_for_an_hour()
    stored, before = aged.store.stored, set(aged.store.stored)
    second_base = (await aged.archive.index()).spans[0].bases[1]
    pruning = await lines_of(aged.prune(), aged.store)

    index = await aged.archive.index()
    assert {name for name in stored if not name.startswith("index/")} == aged.objects_of(index).keys()
    # Log expires only with the oldest base, and old bases can be more than an hour apart.
    expired = {"log"} if index.spans[0].bases[0].lsn >= second_base.lsn else set()
    assert {name.partition("/")[0] for name in before - stored.keys()} >= {"layers", "bases", *expired}
    if not index.spans[0].joined:  # stand-ins shrink when they are merged
        assert aged.uploader.size_bytes == sum(stored.values())
    await aged.plan_restore(aged.chunks - round(days * 24 * CHUNKS_PER_HOUR))
    restore = await lines_of(aged.plan_longest_restore(), aged.store)
    index_bytes = stored[max(name for name in stored if name.startswith("index/"))]
    return _Outcome(
        len(stored), aged.bases_taken / aged.chunks * CHUNKS_PER_HOUR, index_bytes, pruning, restore
    )


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("days", "chunk_bytes"),
    [
        (0.5, BUSY),
        (0.5, LIGHT),
        *(pytest.param(35, each, marks=pytest.mark.nightly) for each in (BUSY, MODERATE, LIGHT)),
    ],
)
def test_an_old_backup_costs_no_more_than_its_objects(days: float, chunk_bytes: int) -> None:
    it = run(_age(days, chunk_bytes), None)
    found = {
        "base backups in an hour": (it.bases_per_hour, 15),
        "bytes of the index": (it.index_bytes, 15_000 * (days + 1)),
        "lines of a pruning": (it.pruning.total, 100 * it.objects + 600_000),
        "lines of its longest step": (it.pruning.longest_step, _STEP_LINES_MAX),
        "its pages of listings": (it.pruning.counts["listings"], 3 * it.objects / 1000 + 40),
        "its reads": (it.pruning.counts["gets"], 24 * days + 1.4 * CHUNKS_PER_HOUR),
        "its bytes": (it.pruning.counts["bytes"], 4_000_000 * (days + 1)),
        "lines of a restore's longest step": (it.restore.longest_step, _STEP_LINES_MAX),
        "a restore's pages of listings": (it.restore.counts["listings"], 5),
        "a restore's requests": (it.restore.counts["requests"], 1.5 * CHUNKS_PER_HOUR),
    }
    print(it.objects, "objects:", found)
    assert not {name: pair for name, pair in found.items() if pair[0] > pair[1]}
