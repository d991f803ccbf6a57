"""The RPC handlers of the meter, and its Prometheus metrics."""

from collections.abc import Iterator

from prometheus_client.core import Metric

from control_plane.metering.controller import UsageMeter
from control_plane.metering.history import Sample
from control_plane.state.models.usage import Usage, end_of_month, month_of
from proto import meter_pb2 as pb
from runtime.metrics import counter
from volume.typed_json import as_object


class MeterHandlers:
    """The RPC handlers for usage and time series, and the collector of the usage metrics."""

    def __init__(self, meter: UsageMeter) -> None:
        self._meter = meter

    async def get_usage(self, request: pb.GetUsageRequest) -> pb.GetUsageReply:
        await self._meter.ready.wait()
        await self._meter.step()
        metering = self._meter.metering
        present = month_of(metering.at_s)
        reply = pb.GetUsageReply(
            month=request.month or present, months=sorted({month for month, _ in metering.usage})
        )
        reply.usage.extend(_message(each) for each in metering.usage.values() if each.month == reply.month)
        if reply.month == present:
            reply.left_s = end_of_month(metering.at_s) - metering.at_s
            self._add_present(reply)
        return reply

    def _add_present(self, reply: pb.GetUsageReply) -> None:
        metering = self._meter.metering
        backups, running = metering.backups(), metering.running()
        for usage in reply.usage:
            usage.backup_bytes = backups.get(usage.cluster, 0)
            if stock := metering.stocks.get(usage.cluster):
                usage.exists = True
                usage.used_bytes = stock.size_bytes * stock.own_share
                usage.high_water_bytes = stock.high_water_bytes * stock.own_share
                if stock.paused:
                    continue
            for time in usage.instances:
                now = running.get(time.instance)
                if now and (now.cluster, now.size) == (usage.cluster, time.size):
                    time.runs, time.prepaid_s = True, now.prepaid_s

    async def get_series(self, request: pb.GetSeriesRequest) -> pb.GetSeriesReply:
        reply = pb.GetSeriesReply()
        for name, rows in self._meter.history.rows(fine=request.fine):
            if request.cluster in ("", name.cluster) and request.instance in ("", name.instance):
                wanted = [
                    row for row in ([rows[-1]] if request.newest else rows) if row[0] >= request.since_s
                ]
                if wanted:
                    columns = dict(zip(Sample._fields, zip(*wanted, strict=True), strict=True))
                    reply.series.add(**name._asdict(), **columns)
        return reply

    def collect(self) -> Iterator[Metric]:
        """Yield the usage counters, which restart at zero each month."""
        by = ["cluster"]
        instances = counter("usage_instance_seconds", "Billed time of instances, this month", by=by)
        acus = counter("usage_acu_seconds", "Capacity of instances, times time, this month", by=by)
        sums = {
            "paused_s": counter(
                "usage_paused_seconds", "Time for which the cluster was paused, this month", by=by
            ),
            "used_byte_s": counter("usage_storage_byte_seconds", "Space used, times time, this month", by=by),
            "high_water_byte_s": counter(
                "usage_high_water_byte_seconds", "The high-water mark, times time, this month", by=by
            ),
            "backup_byte_s": counter(
                "usage_backup_byte_seconds", "Billed backup, times time, this month", by=by
            ),
            "reads": counter("usage_reads", "Pages of the engine read from storage, this month", by=by),
            "writes": counter("usage_writes", "Log written in units of 4 KiB, this month", by=by),
            "region_bytes": counter(
                "usage_region_bytes", "Log received from another region, this month", by=by
            ),
        }
        metering = self._meter.metering
        for usage in metering.usage.values():
            if usage.month == month_of(metering.at_s) and usage.cluster in metering.stocks:
                instances.add_metric([usage.cluster], sum(each.seconds for each in usage.instances))
                acus.add_metric([usage.cluster], sum(each.acu_s for each in usage.instances))
                for name, metric in sums.items():
                    metric.add_metric([usage.cluster], getattr(usage, name))
        return iter((instances, acus, *sums.values()))


def _message(usage: Usage) -> pb.Usage:
    sums = {name: value for name, value in as_object(usage).items() if name not in ("month", "instances")}
    return pb.Usage(**sums, instances=[pb.InstanceTime(**as_object(each)) for each in usage.instances])
