"""When a disk counts as saturated."""

import pytest

from runtime.system.disk_load import DeviceCounters, DiskLoad


def _saturated(*samples):
    """Each sample is a time, and the counters at that time."""
    times, counters = zip((0.0, DeviceCounters()), *samples, strict=True)
    load = DiskLoad(iter(counters).__next__, iter(times).__next__)
    return [load.use().is_saturated for _ in samples]


@pytest.mark.parametrize(
    ("why", "counters", "expected"),
    [
        ("a cloud disk at its limit", DeviceCounters(1000, 20.0, 2.0), True),
        ("an SSD with many quick requests", DeviceCounters(100_000, 20.0, 2.0), False),
        ("a slow disk without a queue", DeviceCounters(200, 2.0, 2.0), False),
        ("a short burst", DeviceCounters(1000, 20.0, 0.5), False),
        ("no counters", DeviceCounters(), False),
    ],
)
def test_one_period(why, counters, expected):
    assert _saturated((2.0, counters)) == [expected], why


def test_saturation_outlasts_a_pause():
    counters = DeviceCounters(1000, 20.0, 2.0)
    assert _saturated((2.0, counters), (8.0, counters), (14.0, counters)) == [True, True, False]
