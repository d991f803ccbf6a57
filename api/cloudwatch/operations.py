"""CloudWatch's GetMetricData, GetMetricStatistics and ListMetrics, in the JSON and the Query protocol."""

import asyncio
import json
import re
import time
from collections.abc import Iterable, Sequence
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from api.cloudwatch.aurora_metrics import (
    CLUSTER,
    INSTANCE,
    METRICS,
    NAMESPACE,
    ROLE,
    Dimensions,
    dimensions_of,
    periods,
    statistic,
)
from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_combination
from api.protocols.json_protocol import read_json
from api.protocols.query import QueryCodec
from api.rds.inventory import Inventory, read_inventory
from api.records import Fields
from cluster.security.roles import Action
from proto.meter_pb2 import GetSeriesReply, GetSeriesRequest, Series
from runtime.aws.signature import SignatureScope

_CODEC: Final = QueryCodec("cloudwatch")
_QUERIES_MAX: Final = 500
_POINTS_MAX: Final = 100_800
_METRICS_PER_PAGE: Final = 500
_RECENT_S: Final = 3 * 3600
_TIME_S_MAX: Final = 2**37
_SHORT_PERIODS_S: Final = (1, 5, 10, 20, 30)
"""CloudWatch accepts these periods even for metrics with one value a minute."""


def foreign_action(request: Request, body: bytes) -> str:
    """Return the request's action if it belongs to the fallback, as those for alarms do; otherwise empty."""
    in_form = re.search(rb"(?:^|&)Action=(\w+)", body)
    in_path = request.scope["path"].partition("/operation/")[2]  # the CBOR protocol
    action = request.headers.get("x-amz-target", "").rpartition(".")[2] or in_path
    action = action or (in_form[1].decode() if in_form else "")
    return action if action in _CODEC.model.operation_names and action not in _ACTIONS else ""


async def answer(control: ControlClient, request: Request, body: bytes, signed: SignatureScope) -> Response:
    if "cbor" in request.headers.get("content-type", ""):
        raise ApiError(
            "UnsupportedOperation", "Sixfold's CloudWatch supports the JSON and Query protocols, not CBOR"
        )
    if target := request.headers.get("x-amz-target"):
        action = _supported(target.rpartition(".")[2])
        control = await control.admit(Action.LOOK, f"cloudwatch:{action}")
        given = await asyncio.to_thread(read_json, "cloudwatch", action, body, "InvalidParameterValue")
        content = await asyncio.to_thread(json.dumps, await _ACTIONS[action](control, given))
        return Response(content, media_type="application/x-amz-json-1.0")
    action, given = _CODEC.read(body)
    control = await control.admit(Action.LOOK, f"cloudwatch:{_supported(action)}")
    result = await _ACTIONS[action](control, given)
    return Response(await asyncio.to_thread(_CODEC.write, action, result), media_type="text/xml")


def _supported(action: str) -> str:
    if action not in _ACTIONS:
        raise ApiError(
            "UnsupportedOperation", f"Sixfold does not support {action!r}, only {', '.join(_ACTIONS)}"
        )
    return action


async def list_metrics(control: ControlClient, given: Fields) -> Fields:
    since_s = time.time() - _RECENT_S if "RecentlyActive" in given else 0
    reply = await control.ask(GetSeriesRequest(since_s=since_s, newest=True), GetSeriesReply)
    regional = _in_region(await read_inventory(control), reply.series)
    found = {
        json.dumps([name, dimensions]): (name, dimensions)
        for name, metric in METRICS.items()
        if given.get("Namespace", NAMESPACE) == NAMESPACE and given.get("MetricName", name) == name
        for series in regional
        for dimensions in dimensions_of(metric, series, 0)
        if _has_all(dimensions, given.get("Dimensions", []))
    }
    if not (token := given.get("NextToken", "[")).startswith("["):
        raise invalid("NextToken is not from an answer of ListMetrics")
    keys = sorted(key for key in found if key >= token)
    metrics = [
        {
            "Namespace": NAMESPACE,
            "MetricName": name,
            "Dimensions": [{"Name": key, "Value": value} for key, value in dimensions.items()],
        }
        for name, dimensions in (found[key] for key in keys[:_METRICS_PER_PAGE])
    ]
    return {"Metrics": metrics} | ({"NextToken": keys[len(metrics)]} if keys[len(metrics) :] else {})


def _in_region(inventory: Inventory, found: Sequence[Series]) -> list[Series]:
    """Return the series of the request's region, and give them the names that they have there."""
    clusters = inventory.visible("cluster", (each.cluster for each in found))
    regional = [each for each in found if each.cluster in clusters]
    for each in regional:
        each.cluster = inventory.identifier(each.cluster, "cluster")
        each.instance = inventory.identifier(each.instance, "db")
    return regional


def _has_all(dimensions: Dimensions, filters: Iterable[Fields]) -> bool:
    return all(
        it["Name"] in dimensions and it.get("Value") in (None, dimensions[it["Name"]]) for it in filters
    )


async def get_metric_data(control: ControlClient, given: Fields) -> Fields:
    """Handle GetMetricData. NextToken holds the query and the next point's time, so new samples do not shift
    the pages.
    """
    queries = _queries(given["MetricDataQueries"])
    room = min(given.get("MaxDatapoints", _POINTS_MAX), _POINTS_MAX)
    if room < 1:
        raise invalid("MaxDatapoints must be at least 1")
    order = given.get("ScanBy", "TimestampDescending")
    if order not in ("TimestampAscending", "TimestampDescending"):
        raise invalid("ScanBy must be TimestampAscending or TimestampDescending")
    sign = 1 if order == "TimestampAscending" else -1
    first, from_s = _position(given.get("NextToken"), len(queries))
    results: list[Fields] = []
    inventory = await read_inventory(control)
    for number, query in list(enumerate(queries))[first:]:
        stat = query["MetricStat"]
        value_of, values = (
            statistic(stat["Stat"]),
            await _values(control, inventory, given | stat | stat["Metric"]),
        )
        times = sorted(values, reverse=sign < 0)
        if number == first and from_s is not None:
            times = [each for each in times if sign * each >= sign * from_s]
        times, rest = times[:room], times[room:]
        room -= len(times)
        results.append(
            {
                "Id": query["Id"],
                "Label": query.get("Label", stat["Metric"]["MetricName"]),
                "Timestamps": times,
                "Values": [float(value_of(values[each])) for each in times],
                "StatusCode": "PartialData" if rest else "Complete",
            }
        )
        if rest:
            return {"MetricDataResults": results, "Messages": [], "NextToken": f"{number}-{rest[0]}"}
    return {"MetricDataResults": results, "Messages": []}


def _queries(queries: Sequence[Fields]) -> list[Fields]:
    """Validate the queries, and return those with ReturnData."""
    if not 1 <= len(queries) <= _QUERIES_MAX:
        raise invalid(f"MetricDataQueries must have 1 to {_QUERIES_MAX} queries")
    ids = [each["Id"] for each in queries]
    if len(set(ids)) < len(ids) or not all(re.fullmatch(r"[a-z][a-zA-Z0-9_]*", id) for id in ids):
        raise invalid("each query needs its own Id of letters, digits and _, with a lower-case letter first")
    if any("Expression" in each or "MetricStat" not in each for each in queries):
        raise invalid("Sixfold has no metric math: give each query a MetricStat, and no Expression")
    return [each for each in queries if each.get("ReturnData", True)]


def _position(token: str | None, queries: int) -> tuple[int, int | None]:
    if token is None:
        return 0, None
    found = re.fullmatch(r"([0-9]{1,3})-([0-9]{1,12})", token)
    if not found or int(found[1]) >= queries:
        raise ApiError("InvalidNextToken", "NextToken is not from an answer to these queries")
    return int(found[1]), int(found[2])


async def get_metric_statistics(control: ControlClient, given: Fields) -> Fields:
    plain = {name: statistic(name) for name in given.get("Statistics", [])}
    extended = {name: statistic(name) for name in given.get("ExtendedStatistics", [])}
    if not plain and not extended:
        raise invalid_combination("specify Statistics or ExtendedStatistics")
    points = []
    for time_s, values in (await _values(control, await read_inventory(control), given)).items():
        point: Fields = {name: float(value_of(values)) for name, value_of in plain.items()}
        if extended:
            point["ExtendedStatistics"] = {name: value_of(values) for name, value_of in extended.items()}
        points.append(point | {"Timestamp": time_s, "Unit": METRICS[given["MetricName"]].unit})
    return {"Label": given["MetricName"], "Datapoints": points}


async def _values(control: ControlClient, inventory: Inventory, given: Fields) -> dict[int, list[float]]:
    """Return one metric's values by period. As in CloudWatch, an unknown instance or another unit yields
    none.
    """
    metric, span = METRICS.get(given.get("MetricName", "")), _span(given)
    if metric is None or given.get("Namespace") != NAMESPACE:
        raise invalid(f"Sixfold has only the namespace {NAMESPACE}, with the metrics {', '.join(METRICS)}")
    dimensions = {each["Name"]: each["Value"] for each in given.get("Dimensions", [])}
    if given["MetricName"].startswith("AuroraGlobalDB"):
        dimensions.pop("SourceRegion", None)  # a secondary has only one source at a time
    allowed = [[CLUSTER]] if metric.of_cluster else [[CLUSTER], [CLUSTER, ROLE], [INSTANCE]]
    if sorted(dimensions) not in allowed:
        choices = ", or ".join(" and ".join(each) for each in allowed)
        raise invalid(f"the dimensions of {given['MetricName']} are {choices}")
    if given.get("Unit", metric.unit) != metric.unit:
        return {}
    cluster, instance = dimensions.get(CLUSTER, ""), dimensions.get(INSTANCE, "")
    request = GetSeriesRequest(
        cluster=inventory.listed("cluster").get(cluster, cluster),
        instance=inventory.listed("db").get(instance, instance),
        since_s=span.start,
    )
    reply = await control.ask(request, GetSeriesReply)
    return await asyncio.to_thread(periods, metric, dimensions, _in_region(inventory, reply.series), span)


def _span(given: Fields) -> range:
    """Return the time range and period, with the start rounded down to the minute."""
    start_s, end_s, period_s = given["StartTime"], given["EndTime"], given["Period"]
    if not 0 <= start_s < end_s < _TIME_S_MAX:
        raise invalid("StartTime must be before EndTime, and after 1970")
    if period_s not in _SHORT_PERIODS_S and (period_s <= 0 or period_s % 60):
        raise invalid("Period must be a multiple of 60")
    return range(int(start_s // 60 * 60), -int(-end_s // 1), max(60, period_s))


_ACTIONS: Final = {
    "GetMetricData": get_metric_data,
    "GetMetricStatistics": get_metric_statistics,
    "ListMetrics": list_metrics,
}
