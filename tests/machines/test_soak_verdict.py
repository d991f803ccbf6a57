"""The soak test's verdict on whether resource use and latency level off."""

import pytest

from tests.machines.usage import DESCRIPTORS, DISK, LATENCY, MEMORY, METADATA, growing

_MEASURES = (MEMORY, DESCRIPTORS, METADATA, DISK, LATENCY)


def _hour(value_at):
    return [(minute, value_at(minute)) for minute in range(61)]


def _level():
    warms_up = _hour(lambda minute: min(200, 20 * minute))
    return {(measure, host, "part"): warms_up for measure in _MEASURES for host in ("h1", "h2", "h3")}


def test_growth_during_the_warm_up_passes():
    assert growing(_level()) == []


@pytest.mark.parametrize("measure", _MEASURES)
def test_steady_growth_on_one_host_fails(measure):
    series = _level() | {(measure, "h2", "part"): _hour(lambda minute: 200 + 8 * minute)}
    assert growing(series) == [f"h2, part: {measure} from 376 to 620"]


def test_use_that_moves_to_another_host_with_the_writer_passes():
    series = _level()
    series[MEMORY, "h1", "part"] = _hour(lambda minute: 600 if minute < 35 else 200)
    series[MEMORY, "h2", "part"] = _hour(lambda minute: 200 if minute < 35 else 600)
    assert growing(series) == []


def test_a_measure_without_late_samples_fails():
    series = {key: points[:40] if key[0] == LATENCY else points for key, points in _level().items()}
    assert growing(series) == [f"{LATENCY}: too few samples"]
