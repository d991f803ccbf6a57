"""The time series of the console's charts, from the usage samples."""

import time
from collections.abc import Callable, Iterable
from typing import Any, Final

from api.console.state import QUERY_S_MAX
from api.control_client import ControlClient
from proto import meter_pb2 as pb

SPAN_S: Final = 900

_Line = dict[float, float]
"""Values by time."""


async def history(control: ControlClient, *, cluster: str) -> dict[str, Any]:
    """Return each chart's lines by name. A line has a value or None for each entry of `time_s`."""
    request = pb.GetSeriesRequest(cluster=cluster, since_s=time.time() - SPAN_S, fine=True)
    series = sorted(
        (await control.ask(request, pb.GetSeriesReply, QUERY_S_MAX)).series, key=lambda it: it.instance
    )
    times = sorted({time_s for each in series for time_s in each.time_s})

    def by_instance(value: Callable[[pb.Series, int], float | None]) -> dict[str, _Line]:
        return {each.instance: _line([each], value) for each in series}

    charts = {
        "transactions": by_instance(
            lambda it, at: it.transactions[at] / it.seconds[at] if it.seconds[at] else None
        ),
        "lag_ms": by_instance(lambda it, at: None if it.is_writer[at] else it.lag_ms[at]),
        "connections": by_instance(lambda it, at: it.connections[at]),
        # A writer that is still opening its volume reports no bytes.
        "bytes": {"used": _line(series, lambda it, at: it.is_writer[at] * it.used_bytes[at] or None)},
        "acus": {
            "capacity": _sum(series, "acus"),
            "load": _sum(series, "load_acus"),
        },
    }
    return {"time_s": times} | {
        chart: {name: [line.get(time_s) for time_s in times] for name, line in lines.items()}
        for chart, lines in charts.items()
    }


def _sum(series: Iterable[pb.Series], column: str) -> _Line:
    """Sum a column over all instances, at the times when the cluster had an ACU maximum."""
    line: _Line = {}
    for each in series:
        for time_s, value, most in zip(each.time_s, getattr(each, column), each.max_acus, strict=True):
            if most:
                line[time_s] = round(line.get(time_s, 0.0) + value, 2)
    return line


def _line(series: Iterable[pb.Series], value: Callable[[pb.Series, int], float | None]) -> _Line:
    pairs = ((time_s, value(each, at)) for each in series for at, time_s in enumerate(each.time_s))
    return {time_s: round(found, 1) for time_s, found in pairs if found is not None}
