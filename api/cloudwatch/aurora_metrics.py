"""Aurora's CloudWatch metrics, computed from the usage samples. As in Aurora, each has one value a minute.
Pure.
"""

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from statistics import fmean
from typing import Final, NamedTuple

from api.errors import invalid
from proto.meter_pb2 import Series

NAMESPACE: Final = "AWS/RDS"
CLUSTER: Final = "DBClusterIdentifier"
INSTANCE: Final = "DBInstanceIdentifier"
ROLE: Final = "Role"

Dimensions = Mapping[str, str]


class AuroraMetric(NamedTuple):
    """The definition of one CloudWatch metric in terms of the usage samples."""

    unit: str
    column: str
    """The field of a Series that holds the values."""
    per_second: bool = False
    role: str = ""
    """Only instances in this role have a value."""
    of_cluster: Callable[[Iterable[float]], float] | None = None
    """For a cluster-level metric, the function that aggregates its instances' values."""
    of_capacity: bool = False
    """Whether only instances of a cluster with an ACU maximum have a value. Percent then refers to that
    maximum.
    """
    of_secondary: bool = False
    """Whether only a secondary region has a value."""


_REGION_LAG: Final = AuroraMetric("Milliseconds", "region_lag_ms", of_cluster=max, of_secondary=True)

METRICS: Final = {
    "ACUUtilization": AuroraMetric("Percent", "acus", of_capacity=True),
    "AuroraGlobalDBDataTransferBytes": AuroraMetric("Bytes", "region_bytes", of_cluster=sum),
    "AuroraGlobalDBProgressLag": _REGION_LAG,
    "AuroraGlobalDBRPOLag": _REGION_LAG,
    "AuroraGlobalDBReplicationLag": _REGION_LAG,
    "AuroraReplicaLag": AuroraMetric("Milliseconds", "lag_ms", role="READER"),
    "AuroraReplicaLagMaximum": AuroraMetric("Milliseconds", "lag_ms", role="READER", of_cluster=max),
    "AuroraReplicaLagMinimum": AuroraMetric("Milliseconds", "lag_ms", role="READER", of_cluster=min),
    "CPUUtilization": AuroraMetric("Percent", "cpu_percent"),
    "CommitThroughput": AuroraMetric("Count/Second", "transactions", per_second=True),
    "DBLoad": AuroraMetric("None", "db_load"),
    "DBLoadCPU": AuroraMetric("None", "db_load_cpu"),
    "DBLoadNonCPU": AuroraMetric("None", "db_load_waiting"),
    "DatabaseConnections": AuroraMetric("Count", "connections"),
    "EngineUptime": AuroraMetric("Seconds", "uptime_s"),
    "ReadIOPS": AuroraMetric("Count/Second", "reads", per_second=True),
    "ServerlessDatabaseCapacity": AuroraMetric("Count", "acus", of_capacity=True),
    "VolumeBytesUsed": AuroraMetric("Bytes", "used_bytes", role="WRITER", of_cluster=max),
    "VolumeReadIOPs": AuroraMetric("Count", "reads", of_cluster=sum),
    "VolumeWriteIOPs": AuroraMetric("Count", "writes", of_cluster=sum),
    "WriteIOPS": AuroraMetric("Count/Second", "writes", per_second=True),
    "WriteThroughput": AuroraMetric("Bytes/Second", "log_bytes", per_second=True),
}

Statistic = Callable[[Sequence[float]], float]
_STATISTICS: Final[dict[str, Statistic]] = {
    "Average": fmean,
    "Sum": sum,
    "Minimum": min,
    "Maximum": max,
    "SampleCount": len,
}


def statistic(name: str) -> Statistic:
    if name in _STATISTICS:
        return _STATISTICS[name]
    if found := re.fullmatch(r"[pP](100|[0-9]{1,2}(\.[0-9]{1,10})?)", name):
        return lambda values: sorted(values)[max(0, math.ceil(float(found[1]) * len(values) / 100) - 1)]
    raise invalid(f"Sixfold has no statistic {name!r}: use {', '.join(_STATISTICS)}, or p0 to p100")


def dimensions_of(metric: AuroraMetric, series: Series, at: int) -> list[Dimensions]:
    """All sets of dimensions under which one sample is published."""
    role = "WRITER" if series.is_writer[at] else "READER"
    if metric.role not in ("", role) or (metric.of_capacity and not series.max_acus[at]):
        return []
    if series.is_secondary[at]:
        role = "READER"
    elif metric.of_secondary:
        return []
    cluster = {CLUSTER: series.cluster}
    return [cluster] if metric.of_cluster else [cluster, {**cluster, ROLE: role}, {INSTANCE: series.instance}]


def periods(
    metric: AuroraMetric, dimensions: Dimensions, found: Iterable[Series], span: range
) -> dict[int, list[float]]:
    """Return the values of each non-empty period, by its start.

    `span` is start, end and period, in seconds.
    """
    minutes: defaultdict[int, list[float]] = defaultdict(list)
    for series in found:
        if dimensions.get(CLUSTER) == series.cluster or dimensions.get(INSTANCE) == series.instance:
            for time_s, value in _values(metric, dimensions, series, span):
                minutes[time_s].append(value)
    by_period: defaultdict[int, list[float]] = defaultdict(list)
    for time_s, values in sorted(minutes.items()):
        begins_s = time_s - (time_s - span.start) % span.step
        by_period[begins_s] += [metric.of_cluster(values)] if metric.of_cluster else values
    return by_period


def _values(
    metric: AuroraMetric, dimensions: Dimensions, series: Series, span: range
) -> Iterator[tuple[int, float]]:
    for at, time_s in enumerate(series.time_s):
        if span.start <= time_s < span.stop and dimensions in dimensions_of(metric, series, at):
            yield int(time_s), _in_unit(metric, getattr(series, metric.column)[at], series, at)


def _in_unit(metric: AuroraMetric, value: float, series: Series, at: int) -> float:
    if metric.of_capacity and metric.unit == "Percent":
        return min(100.0, 100 * value / series.max_acus[at])
    return value / series.seconds[at] if metric.per_second else value
