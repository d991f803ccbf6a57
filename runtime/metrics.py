"""Serves GET /metrics for Prometheus and GET /healthz on a separate port, and rejects all other requests."""

import asyncio
import os
import resource
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from pathlib import Path
from typing import Any, Final, TypeVar, cast

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from runtime.files.log_file import LogFile
from runtime.loop_steps import LoopSteps
from runtime.rpc.admission import caller_at
from runtime.rpc.pending_connections import PendingConnections

Values = float | Mapping[Any, float] | None
"""A metric's only value, or its values by their only label. With None, the caller adds the series."""
_Family = TypeVar("_Family", GaugeMetricFamily, CounterMetricFamily)

_REQUEST_BYTES_MAX: Final = 8192
_REQUEST_S: Final = 5.0


_SECONDS: Final = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0)


def gauge(name: str, help: str, values: Values = None, *, by: Sequence[str] = ()) -> GaugeMetricFamily:
    """Return the gauge sixfold_NAME, whose series have the labels `by`."""
    return _with_values(GaugeMetricFamily(f"sixfold_{name}", help, labels=by), values)


def counter(name: str, help: str, values: Values = None, *, by: Sequence[str] = ()) -> CounterMetricFamily:
    return _with_values(CounterMetricFamily(f"sixfold_{name}", help, labels=by), values)


def _with_values(family: _Family, values: Values) -> _Family:
    if isinstance(values, Mapping):
        for label, value in values.items():
            family.add_metric([label], value)
    elif values is not None:
        family.add_metric([], values)
    return family


class DurationHistogram:
    """A latency histogram that is cheap enough to update on every commit."""

    def __init__(self) -> None:
        self._counts = [0] * (len(_SECONDS) + 1)
        self._sum = 0.0

    def observe(self, seconds: float) -> None:
        self._counts[bisect_left(_SECONDS, seconds)] += 1
        self._sum += seconds

    def metric(self, name: str, documentation: str) -> Metric:
        buckets = list(zip((*map(str, _SECONDS), "+Inf"), accumulate(self._counts), strict=True))
        return HistogramMetricFamily(name, documentation, buckets=buckets, sum_value=self._sum)


def memory_metrics() -> Iterator[Metric]:
    """Yield the metrics that every service has. Its memory and its number of asyncio tasks reveal leaks."""
    resident = int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    yield gauge("memory_bytes", "Memory used", resident)
    most = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
    yield gauge("memory_max_bytes", "Most memory used so far", most)
    yield gauge("tasks", "Tasks of the event loop", len(asyncio.all_tasks()))
    yield counter(
        "log_lines_dropped", "Log lines dropped while the disk was stalled or full", LogFile.dropped_lines
    )
    LoopSteps.update()
    yield counter(
        "event_loop_blocked_seconds",
        "Time in steps of the event loop that took 50 ms or more",
        LoopSteps.blocked_s,
    )
    yield gauge("event_loop_step_max_seconds", "Longest step of the event loop so far", LoopSteps.longest_s)


async def serve_metrics(host: str, port: int, collector: Collector) -> asyncio.Server:
    """Start the metrics server. Raises OSError if the port is in use."""
    pending_connections = PendingConnections(pending_s=_REQUEST_S)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = cast(asyncio.Transport, writer.transport)
        try:
            with pending_connections.holding(connection.abort, caller_at(connection)):
                head = await reader.readuntil(b"\r\n\r\n")
                connection.set_write_buffer_limits(0)  # so the time limit covers the whole response
                writer.write(_response(head, collector))
                await writer.drain()
        except (asyncio.IncompleteReadError, asyncio.LimitOverrunError, OSError):
            pass  # an incomplete request gets no response
        finally:
            writer.close()

    return await asyncio.start_server(answer, host, port, limit=_REQUEST_BYTES_MAX)


def _response(head: bytes, collector: Collector) -> bytes:
    line = head.split(b"\r\n", 1)[0].split(b" ")
    if len(line) != 3 or line[0] != b"GET":
        return _reply(b"405 Method Not Allowed", b"only GET\n")
    path = line[1].split(b"?", 1)[0]
    if path == b"/metrics":
        return _reply(b"200 OK", generate_latest(collector))
    if path == b"/healthz":
        return _reply(b"200 OK", b"ok\n")
    return _reply(b"404 Not Found", b"/metrics and /healthz\n")


def _reply(status: bytes, body: bytes) -> bytes:
    head = b"HTTP/1.1 %s\r\nContent-Type: text/plain; version=0.0.4; charset=utf-8\r\nContent-Length: %d\r\n"
    return head % (status, len(body)) + b"Connection: close\r\n\r\n" + body
