"""Throughput on saturated disks, in the model of disk_model.py."""

import pytest

from storage_node.compaction.compactor import Compactor
from tests.ageing import disk_model
from tests.ageing.amplification import DESIGNS, best_tps
from tests.ageing.disk_model import CLIENTS, DiskModel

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
