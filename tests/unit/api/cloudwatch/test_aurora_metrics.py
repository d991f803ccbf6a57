"""Dimensions, periods and statistics of Aurora's metrics."""

import pytest

from api.cloudwatch.aurora_metrics import CLUSTER, INSTANCE, METRICS, ROLE, periods, statistic
from proto.meter_pb2 import Series

TIMES = {"time_s": [60, 120, 180], "seconds": [60, 30, 60], "is_secondary": [0, 0, 0]}
# The two instances change roles in the last minute.
FOUND = [
    Series(cluster="a", instance="db1", is_writer=[1, 1, 0], writes=[600, 600, 0], lag_ms=[0, 0, 7], **TIMES),
    Series(cluster="a", instance="db2", is_writer=[0, 0, 1], writes=[0, 6, 60], lag_ms=[3, 5, 0], **TIMES),
    Series(cluster="b", instance="db3", is_writer=[1, 1, 1], writes=[9, 9, 9], lag_ms=[0, 0, 0], **TIMES),
]


@pytest.mark.parametrize(
    ("metric", "dimensions", "span", "values"),
    [
        ("WriteIOPS", {INSTANCE: "db1"}, range(0, 999, 60), {60: [10], 120: [20], 180: [0]}),
        ("WriteIOPS", {CLUSTER: "a", ROLE: "WRITER"}, range(60, 999, 120), {60: [10, 20], 180: [1]}),
        ("WriteIOPS", {CLUSTER: "a"}, range(120, 180, 60), {120: [20, 0.2]}),
        ("VolumeWriteIOPs", {CLUSTER: "a"}, range(0, 999, 300), {0: [600, 606, 60]}),
        ("AuroraReplicaLagMaximum", {CLUSTER: "a"}, range(0, 999, 300), {0: [3, 5, 7]}),
        ("AuroraReplicaLag", {INSTANCE: "db3"}, range(0, 999, 60), {}),
    ],
)
def test_periods(metric, dimensions, span, values):
    assert periods(METRICS[metric], dimensions, FOUND, span) == values


def test_capacity_shows_only_with_a_maximum_and_is_zero_in_a_pause():
    found = [Series(instance="db1", is_writer=[1] * 3, acus=[0, 2, 0], max_acus=[0, 8, 8], **TIMES)]
    for metric, value in {"ServerlessDatabaseCapacity": 2, "ACUUtilization": 25}.items():
        assert periods(METRICS[metric], {INSTANCE: "db1"}, found, range(0, 999, 60)) == {
            120: [value],
            180: [0],
        }


def test_a_region_has_a_lag_and_no_writer_only_while_it_is_a_secondary():
    columns = {
        "is_writer": [1] * 3,
        "is_secondary": [0, 1, 0],
        "region_lag_ms": [0, 40, 0],
        "writes": [0] * 3,
    }
    found, span, lag = (
        [Series(cluster="a", **TIMES | columns)],
        range(0, 999, 60),
        METRICS["AuroraGlobalDBRPOLag"],
    )
    assert periods(lag, {CLUSTER: "a"}, found, span) == {120: [40]}
    assert list(periods(METRICS["WriteIOPS"], {CLUSTER: "a", ROLE: "WRITER"}, found, span)) == [60, 180]
    assert not periods(lag, {CLUSTER: "a"}, FOUND, span)


def test_statistics():
    wanted = {
        "Average": 4,
        "Sum": 16,
        "Minimum": 1,
        "Maximum": 10,
        "SampleCount": 4,
        "p50": 2,
        "p99.9": 10,
        "p0": 1,
    }
    assert {name: statistic(name)([3, 10, 1, 2]) for name in wanted} == wanted
