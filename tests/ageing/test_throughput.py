"""Throughput on saturated disks, in the model of disk_model.py."""

from statistics import mean

import pytest

from storage_node.compaction.backlogs import Backlogs
from storage_node.compaction.compactor import Compactor
from tests.ageing import disk_model
from tests.ageing.amplification import DESIGNS, best_tps
from tests.ageing.disk_model import CLIENTS, PER_DELTA, SUSTAINED_BYTES, DiskModel
from tests.ageing.segment_model import ZSTD_RATIOS, Machine
from volume.limits import GIB, MIB

MEASURED = {0: (720, 0.9), 8: (634, 1.5), 12: (535, 1.9), 20: (348, 3.1), 28: (334, 3.4)}
"""The tps and the disk reads for each in four minutes from this one on, in a run in which no image saved a read."""


@pytest.fixture
def without_images(monkeypatch):
    """In the measured runs, each of a disk's two nodes spent 4% of its requests on steps that saved no read."""
    monkeypatch.setattr(Compactor, "_due", lambda *_: None)
    monkeypatch.setattr(disk_model, "REQUESTS_PER_S", 460)


def test_the_model_reproduces_the_decline(without_images):
    model = DiskModel().run(32 * 60)
    for minute, measured in MEASURED.items():
        assert model.mean(60 * minute, 60 * (minute + 4)) == pytest.approx(measured, rel=0.25)


def test_the_model_reproduces_the_range_scans_after_eight_minutes_of_updates(without_images):
    model = DiskModel().run(8 * 60)
    model.clients = CLIENTS["range scans"]
    assert model.run(deltas=4).mean(model.samples[-1].at_s, model.now_s) == pytest.approx((121, 9), rel=0.25)


def test_merged_deltas_lose_to_images():
    tps = {name: best_tps(design, CLIENTS["uniform updates"]) for name, design in DESIGNS.items()}
    assert tps["images of all pages"] > tps["deltas merged by size tiers"]


@pytest.mark.parametrize(("name", "tps_min"), [("uniform updates", 570), ("range scans", 200)])
def test_throughput_lasts(name, tps_min):
    model = DiskModel(clients=CLIENTS[name]).run(3600)
    early, late = (model.mean(start_s, start_s + 1200)[0] for start_s in (1200, 2400))
    assert late >= max(tps_min, 0.95 * early)
    assert model.totals.state_ratio_max <= 3 and model.totals.delayed_s == 0


def test_throughput_lasts_on_busy_cores_and_behind_long_queues():
    model = DiskModel(machine=Machine(100 * MIB), cpu_tps=650, latency_s=0.04).run(3000)
    assert model.mean(1200, 3000)[0] >= 490


def test_compression_on_a_saturated_disk_lengthens_the_history_without_a_dip(monkeypatch):
    def tps_and_deltas_kept():
        model = DiskModel().set_budget(8 * GIB).run(2400)
        kept = mean(model.run(300).layers.complete_lsn - model.layers.retained_from for _ in range(8))
        tps = model.mean(2400, model.now_s)[0]
        assert min(PER_DELTA / it.seconds for it in model.samples if it.at_s > 2400) >= 0.75 * tps
        return tps, kept

    tps, kept = tps_and_deltas_kept()
    monkeypatch.setattr(Backlogs, "has_little_history", lambda _: True)
    plain_tps, plain_kept = tps_and_deltas_kept()
    assert tps >= 0.88 * plain_tps and kept >= 1.4 * plain_kept


def test_large_images_leave_most_of_the_budget_to_the_deltas():
    model = DiskModel().set_budget(7 * GIB).run(7200)
    kept = mean(model.run(300).layers.complete_lsn - model.layers.retained_from for _ in range(20))
    assert kept * SUSTAINED_BYTES * ZSTD_RATIOS["delta"] >= 0.4 * 7 * GIB


def test_appends_do_not_rewrite_the_table():
    totals = DiskModel(clients=CLIENTS["appends"]).run(3600).totals
    assert totals.image_bytes < totals.delta_bytes


@pytest.mark.nightly
def test_throughput_is_the_same_after_a_day():
    model = DiskModel().run(24 * 3600)
    assert model.mean(23 * 3600, model.now_s)[0] >= 0.97 * model.mean(3600, 2 * 3600)[0]
