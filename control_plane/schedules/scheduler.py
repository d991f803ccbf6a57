"""Runs the jobs of the clusters' schedules (cluster/schedules.py) when they are due.

A job stores the time of its next run in the same transaction as its effect. So a new leader neither repeats a
run nor skips one, and a run that was missed while the deployment was down follows at its start.
"""

import random
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final, NamedTuple

from prometheus_client import Metric
from prometheus_client.core import GaugeMetricFamily

from control_plane.metadata.metadata import Metadata
from control_plane.schedules.rules import StoredSchedule, schedules_in, with_retention
from control_plane.state.model import ApiRecord
from launcher.data_directory import DataDirectoryError
from runtime.clock import LONG_IDLE_TICK_S, Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, run_loop
from volume.errors import VolumeError

events = get_logger("control.schedules")

_RETRY_S_MAX: Final = 600.0

JobRunner = Callable[[StoredSchedule, float], Awaitable[None]]
"""Runs one job at the given time, and applies `rules.advanced` with its effect. It may raise VolumeError."""


class _Retry(NamedTuple):
    """The back-off of a job that has failed."""

    delay_s: float = LONG_IDLE_TICK_S / 2
    at_s: float = 0.0


class Scheduler:
    """The controller that runs due jobs, one at a time."""

    def __init__(
        self, metadata: Metadata, jobs: Mapping[str, JobRunner], clock: Clock, rng: random.Random
    ) -> None:
        self._metadata = metadata
        self._jobs = jobs
        self._clock = clock
        self._rng = rng
        self._records: Mapping[str, ApiRecord] | None = None
        """The API records that `_schedules` was parsed from."""
        self._schedules: list[StoredSchedule] = []
        self._retries: dict[ApiRecord, _Retry] = {}

    async def run(self) -> None:
        await run_loop(self.run_due, LONG_IDLE_TICK_S, errors=ErrorLog("schedules.unread", VolumeError))

    async def run_due(self) -> None:
        if (await self._metadata.state()).memos is not self._records:
            state = await self._metadata.change(with_retention)
            self._records = state.memos
            self._schedules = [each for each in schedules_in(state) if each.schedule.job in self._jobs]
            records = {each.record for each in self._schedules}
            self._retries = {record: each for record, each in self._retries.items() if record in records}
        for each in self._schedules:
            retry = self._retries.get(each.record, _Retry())
            if each.schedule.next_s <= self._clock.now() and retry.at_s <= self._clock.monotonic():
                await self._run_job(each, retry)

    async def _run_job(self, due: StoredSchedule, retry: _Retry) -> None:
        about = {"cluster": due.cluster, "schedule": due.schedule.name, "job": due.schedule.job}
        try:
            await self._jobs[due.schedule.job](due, self._clock.now())
        except (VolumeError, OSError, DataDirectoryError) as error:
            delay_s = min(2 * retry.delay_s, _RETRY_S_MAX)
            at_s = self._clock.monotonic() + delay_s * self._rng.uniform(0.5, 1)
            self._retries[due.record] = _Retry(delay_s, at_s)
            events.warning("schedule.failed", **about, reason=str(error))
        else:
            events.info("schedule.ran", **about)

    def collect(self) -> Iterator[Metric]:
        """Yield the Prometheus metrics."""
        overdue = GaugeMetricFamily(
            "sixfold_schedule_overdue_seconds",
            "How long an automated snapshot or a password rotation has been due",
            labels=["cluster", "schedule"],
        )
        for each in self._schedules:
            overdue.add_metric(
                [each.cluster, each.schedule.name], max(0, self._clock.now() - each.schedule.next_s)
            )
        yield overdue
