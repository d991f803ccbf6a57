"""Meters the usage of clusters, from the reports that the control plane receives anyway.

rules.py has the rules. The usage is saved rarely: instances count from their own start, so a new
leader recovers what its predecessor has not saved.
"""

import asyncio
import json
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, replace
from functools import lru_cache
from typing import Final

from cluster.capacity import CORES_PER_ACU, Capacity
from cluster.engine import EngineName
from cluster.usage import SCALED, UsageCounts
from control_plane.metadata.metadata import Metadata
from control_plane.metering.history import STEP_S, MeterHistory, Sample, SeriesName
from control_plane.metering.rules import Metering, Reading
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.reports import RESTART_S
from control_plane.state.models.core import Instance, InstanceReport
from control_plane.state.models.usage import MeterState
from control_plane.state.state import State, VolumeRecord
from control_plane.state.volumes.backups import backup_of
from runtime.clock import Clock
from runtime.loops import ErrorLog, poll_until, run_loop
from volume.errors import VolumeError
from volume.ids import VolumeId
from volume.typed_json import MALFORMED

_SAVE_S: Final = 3600.0
_BUSY_SAVE_S: Final = 60.0
_BUSY_REQUESTS: Final = 10_000
"""With this many unsaved I/O requests, the meter saves sooner."""

_FIRST_REPORTS_S: Final = 3.0
_POLL_S: Final = 0.2
_SAMPLE_S_MAX: Final = 60.0
"""Counters that span a longer time, as after a restart, do not produce a sample."""

_SIZE_FIELD: Final = "DBInstanceClass"
_SIZE_LENGTH_MAX: Final = 64
_PAGES_PER_READ: Final = {EngineName.POSTGRES: 2, EngineName.MYSQL: 4}


class UsageMeter:
    """The loop that accumulates and saves the usage, and samples each instance's metrics."""

    def __init__(
        self,
        metadata: Metadata,
        node_poller: NodePoller,
        clock: Clock,
        region_lag_s: Callable[[str], float | None] = lambda _: None,
    ) -> None:
        """`region_lag_s` returns the lag of a cluster that is a secondary region."""
        self.metering = Metering(MeterState())
        self.history: Final = MeterHistory()
        self.ready: Final = asyncio.Event()
        """Set once the usage has caught up with the instances.

        Until then it may be lower than the last leader's.
        """
        self._metadata = metadata
        self._node_poller = node_poller
        self._clock = clock
        self._region_lag_s = region_lag_s
        self._unsaved_requests = 0

    async def run(self) -> None:
        """Meter until cancelled, and then save the usage."""
        ids = {each.id for each in (await self._metadata.state()).instances}
        await poll_until(
            lambda: ids <= self._node_poller.instance_reports().keys(), _POLL_S, _FIRST_REPORTS_S
        )
        self.metering = Metering((await self._metadata.state()).meter)
        try:
            await run_loop(self.step, STEP_S)
        finally:
            with suppress(VolumeError):
                await self._update()
            await self._save()

    async def step(self) -> None:
        """Bring the usage up to date, and save it if a new leader could not recover it."""
        await self._update()
        self.ready.set()
        if self._is_due((await self._metadata.state()).meter):
            await self._save()

    async def _update(self) -> None:
        state, metering = await self._metadata.state(), self.metering
        seen = {
            id: each for id, each in self._node_poller.instance_reports().items() if each.ago_s < RESTART_S
        }
        reports = {each: seen[each.id].report for each in state.instances if each.id in seen}
        named, sizes = state.named(), _sizes(state)
        clusters = {name: record for name, record in named.items() if state.is_cluster(name)}
        snapshots = {
            int(record.volume.id): (int(origin.source), state.source_of(name) or name)
            for name, record in named.items()
            if name not in clusters and (origin := record.volume.origin)
        }
        stopped = {name for name, record in clusters.items() if record.spec.stopped}
        passed_s = self._clock.now() - metering.at_s
        metering.pass_time(self._clock.now())
        metering.hold(self._storage_usage(state, list(clusters.values()), reports))
        metering.hold_snapshots(snapshots)
        metering.keep_instances({each.id: each.cluster not in stopped for each in state.instances})
        for instance, report in reports.items():
            self._count(instance, sizes.get(instance.id, ""), report, state.spec(instance.cluster).capacity)
        for instance in state.instances:
            if state.spec(instance.cluster).paused and 0 < passed_s < _SAMPLE_S_MAX:
                self._sample_paused(instance, state.record(instance.cluster), passed_s)

    def _sample_paused(self, instance: Instance, record: VolumeRecord, seconds: float) -> None:
        """Sample an auto-paused instance, which reports nothing, so that charts show a capacity of 0."""
        sample = Sample(
            self.metering.at_s,
            seconds,
            any(each.writer == instance.id for each in record.writer_terms[:1]),
            used_bytes=self.metering.stocks[instance.cluster].size_bytes,
            max_acus=record.spec.capacity.max_acu,
        )
        self.history.add(SeriesName(instance.cluster, instance.id, instance.engine), sample)

    def _storage_usage(
        self, state: State, clusters: list[VolumeRecord], reports: dict[Instance, InstanceReport]
    ) -> dict[str, dict[str, float]]:
        shares = self._own_shares() if any(each.owner for each in clusters) else {}
        found: dict[str, dict[str, float]] = {}
        for record in clusters:
            volume, backup = record.volume, backup_of(state, record.volume.name)
            found[volume.name] = {
                "keep_s": max(volume.window_s, backup.keep_s if backup and backup.on else 0),
                "paused": record.spec.paused,
            }
            if record.owner and volume.id in shares:
                found[volume.name]["own_share"] = shares[volume.id]
        for instance, report in reports.items():
            if report.used_bytes and report.serves and instance.cluster in found:
                found[instance.cluster].update(
                    size_bytes=report.used_bytes, high_water_bytes=report.used_up_to
                )
        return found

    def _own_shares(self) -> dict[VolumeId, float]:
        """For each volume: the part of its bytes on the nodes' disks that no other volume uses."""
        whole: Counter[VolumeId] = Counter()
        shared: Counter[VolumeId] = Counter()
        for seen in self._node_poller.node_reports().values():
            for id, held in seen.report.volumes.items():
                whole[id] += held.sizes.layer_bytes + held.sizes.hot_bytes
                shared[id] += held.sizes.shared_bytes
        return {id: 1 - shared[id] / size for id, size in whole.items() if size}

    def _count(self, instance: Instance, size: str, report: InstanceReport, capacity: Capacity) -> None:
        counts = UsageCounts(*(getattr(report.counts, each.name) for each in fields(UsageCounts)))
        per_read = _PAGES_PER_READ[instance.engine]
        size, is_elastic = SCALED if capacity.is_limited else size, capacity.is_limited or capacity.pauses
        new = self.metering.count(Reading(instance.id, instance.cluster, size, counts, per_read, is_elastic))
        self._unsaved_requests += new.pages_read + new.writes
        if 0 < new.age_s < _SAMPLE_S_MAX:
            region_lag_s = self._region_lag_s(instance.cluster)
            sample = Sample(
                self.metering.at_s,
                new.age_s,
                report.role == "writer",
                counts.age_s,
                report.used_bytes,
                region_lag_s is not None,
                report.connections,
                report.lag_ms,
                min(100.0, 100 * new.cpu_s / new.age_s / max(1, report.cpus)),
                new.acu_s / new.age_s,
                capacity.max_acu,
                new.cpu_s / new.age_s / CORES_PER_ACU,
                report.db_load,
                report.db_load_cpu,
                report.db_load - report.db_load_cpu,
                1000 * (region_lag_s or 0),
                new.transactions,
                new.pages_read / per_read,
                new.writes,
                new.log_bytes,
                new.region_bytes,
            )
            self.history.add(SeriesName(instance.cluster, instance.id, instance.engine), sample)

    def _is_due(self, saved: MeterState) -> bool:
        now = self.metering
        is_busy = self._unsaved_requests >= _BUSY_REQUESTS
        return abs(now.at_s - saved.at_s) >= (_BUSY_SAVE_S if is_busy else _SAVE_S) or now.has_update_for(
            saved
        )

    async def _save(self) -> None:
        meter = self.metering.state()
        with ErrorLog("meter.not_saved", VolumeError):
            await self._metadata.change(lambda state: replace(state, meter=meter))
            self._unsaved_requests = 0


def _sizes(state: State) -> dict[str, str]:
    """Return each instance's class.

    The meter stores it, because the bill outlives the instance's API record.
    """
    found = ((each.instance, _size_in(each.json)) for each in state.api_records.values() if each.instance)
    return {id: size for id, size in found if size}


@lru_cache(maxsize=1024)
def _size_in(record: str) -> str:
    try:
        return str(json.loads(record)[_SIZE_FIELD])[:_SIZE_LENGTH_MAX]
    except MALFORMED:
        return ""
