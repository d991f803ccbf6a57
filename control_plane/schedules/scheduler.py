"""Runs the jobs of the clusters' schedules (cluster/scheduling/schedules.py) when they are due.

A job stores the time of its next run in the same transaction as its effect. So a new leader neither repeats a
run nor skips one, and a run that was missed while the deployment was down follows at its start.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final, NamedTuple

from prometheus_client import Metric

from control_plane.metadata.metadata import Metadata
from control_plane.schedules.rules import StoredSchedule, is_current, schedules_in, with_retention
from control_plane.state.state import State
from runtime.clock import LONG_IDLE_TICK_S, Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, cancel_and_wait, run_loop
from runtime.metrics import gauge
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
    """The controller that runs due jobs, one of each kind at a time, so that a verification delays no other kind."""

    def __init__(
        self, metadata: Metadata, jobs: Mapping[str, JobRunner], clock: Clock, rng: random.Random
    ) -> None:
        self._metadata = metadata
        self._jobs = jobs
        self._clock = clock
        self._rng = rng
        self._source: object = None
        """The parts of the state that `_schedules` was read from."""
        self._schedules: list[StoredSchedule] = []
        self._retries: dict[StoredSchedule, _Retry] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        """By kind of job."""
        self._running: set[StoredSchedule] = set()

    async def run(self) -> None:
        try:
            await run_loop(
                self._start_due, LONG_IDLE_TICK_S, errors=ErrorLog("schedules.unread", VolumeError)
            )
        finally:
            await cancel_and_wait(*self._tasks.values())

    async def _start_due(self) -> None:
        # This comes first, so that the schedules that are read next include the changes of these tasks.
        for job in [job for job, task in self._tasks.items() if task.done()]:
            self._tasks.pop(job).result()
        if _source_of_schedules(await self._metadata.state()) != self._source:
            state = await self._metadata.change(with_retention)
            self._source = _source_of_schedules(state)
            self._schedules = [each for each in schedules_in(state) if each.schedule.job in self._jobs]
            self._retries = {it: self._retries[it] for it in self._schedules if it in self._retries}
        for job in self._jobs:
            due = [each for each in self._schedules if each.schedule.job == job and self._is_due(each)]
            if due and job not in self._tasks:
                self._tasks[job] = asyncio.create_task(self._run_jobs(due))

    def _is_due(self, stored: StoredSchedule) -> bool:
        retry = self._retries.get(stored, _Retry())
        return stored.schedule.next_s <= self._clock.now() and retry.at_s <= self._clock.monotonic()

    async def _run_jobs(self, due: list[StoredSchedule]) -> None:
        for each in due:
            if is_current(self._metadata.known, each):
                self._running.add(each)
                await self._run_job(each, self._retries.get(each, _Retry()))
                self._running.remove(each)

    async def _run_job(self, due: StoredSchedule, retry: _Retry) -> None:
        about = {"cluster": due.cluster, "schedule": due.schedule.name, "job": due.schedule.job}
        try:
            await self._jobs[due.schedule.job](due, self._clock.now())
        except (VolumeError, OSError) as error:
            delay_s = min(2 * retry.delay_s, _RETRY_S_MAX)
            at_s = self._clock.monotonic() + delay_s * self._rng.uniform(0.5, 1)
            self._retries[due] = _Retry(delay_s, at_s)
            events.warning("schedule.failed", **about, reason=str(error))
        else:
            events.info("schedule.ran", **about)

    def collect(self) -> Iterator[Metric]:
        """Yield the Prometheus metrics."""
        overdue = gauge(
            "schedule_overdue_seconds",
            "How long a scheduled job has been due; 0 during its first attempt",
            by=["cluster", "schedule"],
        )
        for each in self._schedules:
            is_first_attempt = each in self._running and each not in self._retries
            overdue_s = 0 if is_first_attempt else max(0, self._clock.now() - each.schedule.next_s)
            overdue.add_metric([each.cluster, each.schedule.name], overdue_s)
        yield overdue


def _source_of_schedules(state: State) -> object:
    return state.api_records, [(it.volume.name, it.spec.schedules) for it in state.records.values()]
