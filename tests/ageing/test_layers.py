"""A segment's layers stay small and cheap with age: its current state, its history, and the work on the event loop."""

import random
from dataclasses import replace
from itertools import pairwise

import pytest

from storage_node.compaction.compactor import Compactor
from storage_node.compaction.state_size import StateSize
from storage_node.layers.coverage import SPARSE_DELTAS, size_of
from tests.ageing.aged_node import AgedNode
from tests.ageing.segment_model import (
    BUSY_CORES,
    DAY_S,
    DELTA_BYTES,
    HOUR_S,
    TPC_B,
    Machine,
    SegmentModel,
    Window,
    cells_of,
    load,
    updates,
)
from tests.ageing.step_meter import counting_lines, longest_step
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from volume.limits import GIB, MIB

SMALL = updates(cells_of(200 * MIB), delta_s=5)
"""75 MB of tables, and the engine's log."""

WORKLOADS = {
    "TPC-B": TPC_B,
    "a small database": SMALL,
    "rare updates": replace(TPC_B, delta_s=120),
    "tables with unused pages between them": updates([it + it // 200 * 1500 for it in TPC_B.cells], 10),
    "a table that is loaded again and again": load(100 * MIB, delta_s=5),
}


def _check_reads(model, every=1):
    """Each retained LSN has layers without a gap down to the first LSN, and no delta lies below an image."""
    layers = model.layers
    for lsn in (*layers.kept_points, *range(max(1, layers.retained_from), layers.complete_lsn + 1, every)):
        seen = model.seen_at(lsn)
        assert seen[0].lsn_to == lsn and seen[-1].lsn_from == 0
        for newer, older in pairwise(seen):
            assert newer.lsn_from == older.lsn_to and (newer.kind, older.kind) != ("image", "delta")


def _bytes_of(model, kind):
    return size_of(info for info in model.layers.layers if info.kind == kind)


@pytest.mark.parametrize("machine", [Machine(), BUSY_CORES], ids=["idle cores", "busy cores"])
@pytest.mark.parametrize("name", WORKLOADS)
def test_the_current_state_is_at_most_three_times_the_live_pages(name, machine):
    model = SegmentModel(WORKLOADS[name], Window(deltas=300), machine).run(deltas=400)
    assert model.totals.state_ratio_max <= 3
    assert 0 < model.layers.retained_from <= model.segment.retention.window_from
    _check_reads(model)


@pytest.mark.parametrize(
    ("name", "compresses"), [("TPC-B", False), ("a table that is loaded again and again", True)]
)
def test_compression_on_busy_cores_does_not_let_the_current_state_grow(name, compresses):
    """With TPC-B, the images alone slow the writer down, so compression gives way to them."""
    model = SegmentModel(WORKLOADS[name], machine=BUSY_CORES).set_budget(4 * GIB).run(deltas=400)
    assert model.totals.state_ratio_max <= 3
    assert any(info.size_bytes < DELTA_BYTES for info in model.layers.layers) == compresses
    assert compresses or model.totals.delayed_s > 0


def test_a_load_is_stored_once():
    model = SegmentModel(load(2 * GIB, delta_s=0.3)).run(deltas=250).rest()
    assert model.totals.image_bytes == 0 and model.totals.delayed_s == 0


def test_a_load_is_not_slowed_down_while_compaction_is_busy_elsewhere(monkeypatch):
    monkeypatch.setattr(Compactor, "_due", lambda *_: None)
    assert SegmentModel(load(2 * GIB, delta_s=0.3)).run(deltas=100).totals.delayed_s == 0


def test_a_small_hot_table_does_not_rewrite_the_others():
    model = SegmentModel(updates(cells_of(2 * GIB), 2, among=cells_of(60 * MIB))).run(deltas=800)
    assert model.totals.image_bytes < model.totals.delta_bytes / 5


def test_the_images_that_an_earlier_release_has_left_are_merged_although_no_delta_is_due(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(StateSize, "full_image", lambda *_: None)
        model = SegmentModel(TPC_B).run(deltas=300).rest()
    assert size_of(model.seen_at()) > 3 * model.live_bytes
    assert size_of(model.run(deltas=1).rest().seen_at()) == model.live_bytes + DELTA_BYTES


@pytest.mark.parametrize("machine", [Machine(), BUSY_CORES], ids=["idle cores", "busy cores"])
def test_a_small_budget_of_history_is_met(machine):
    """Six copies share a quarter of 8 GiB. Each also has its current state, and an unfinished image."""
    model = SegmentModel(SMALL, Window(size_bytes=2 * GIB / 6), machine).run(HOUR_S)
    assert model.totals.stored_bytes_max <= 2 * GIB / 6 + (3 + 1) * model.live_bytes


@pytest.mark.parametrize(
    ("workload", "deltas", "step_max"),
    [(TPC_B, 2000, SPARSE_DELTAS), (TPC_B, 400, 400 // 2), (SMALL, 600, 600 // 6)],
    ids=["a long history", "large images", "small images"],
)
def test_history_keeps_few_images_and_can_be_shortened_in_steps(workload, deltas, step_max):
    model = SegmentModel(workload).run(deltas=deltas)
    ends = sorted(info.lsn_to for info in model.layers.layers if info.kind == "image")
    assert max(later - earlier for earlier, later in pairwise(ends)) <= step_max
    assert _bytes_of(model, "image") < _bytes_of(model, "delta") * (1 / 3 if deltas > 400 else 1)
    _check_reads(model, every=7)


def test_a_pin_keeps_its_state_and_nothing_else():
    model = SegmentModel(TPC_B, Window(deltas=100)).run(deltas=200)
    model.segment.retention.pin("reader", pinned := model.layers.complete_lsn, until_s=float("inf"))
    model.run(deltas=600)
    assert model.layers.kept_points == {pinned}
    assert model.layers.size_bytes < 2 * 3 * model.live_bytes + 200 * DELTA_BYTES
    _check_reads(model)


def test_a_longer_window_loses_nothing_that_is_left():
    model = SegmentModel(TPC_B, Window(deltas=300)).run(deltas=600)
    model.window = Window(deltas=2000)
    retained_from = model.layers.retained_from
    model.segment.retention.set_window(0)
    model.rest().run(deltas=600)
    assert model.layers.retained_from == retained_from
    _check_reads(model)


def _lines_of_longest_steps(deltas):
    async def main():
        aged = AgedNode(SimDisk(random.Random(1)), SimClock(), deltas, records=4096)
        await aged.write_files()
        with counting_lines() as meter:
            return {name: await longest_step(work, meter) for name, work in aged.steps().items()}

    return run(main())


@pytest.mark.parametrize("deltas", [1200, pytest.param(8800, marks=pytest.mark.nightly)])
def test_no_step_of_the_event_loop_grows_faster_than_the_layers(deltas):
    """A step may run 100,000 lines, which take about 10 ms, or some for each layer."""
    lines = _lines_of_longest_steps(deltas)
    assert {name: count for name, count in lines.items() if count > max(100_000, 25 * deltas)} == {}


@pytest.mark.nightly
@pytest.mark.timeout(1800)
def test_a_busy_segment_is_the_same_after_35_days_as_after_one():
    model = SegmentModel(TPC_B, Window(35 * DAY_S)).run(DAY_S)
    first = replace(model.totals)
    last = model.run(34 * DAY_S).totals
    assert last.state_ratio_max <= 3 and last.delayed_s == 0
    assert last.layers_max <= model.window.deltas + 2 * SPARSE_DELTAS
    assert last.stored_bytes_max <= 1.1 * first.stored_bytes_max
    assert last.image_bytes <= 1.1 * 35 * first.image_bytes
    _check_reads(model)
