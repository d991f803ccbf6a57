"""Measures the engine once a second, and sets its limits as policy.py decides.

Only the engine is limited, and only while it serves clients, so its start, recovery and shutdown run at full speed.
The instance, with its mount and its lease, and the watchdog stay outside the cgroup.
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from cluster.capacity import ACU_STEP, BYTES_PER_ACU, Capacity
from db_instance.capacity.cgroup import PERIOD_US, Cgroup, Pressure
from db_instance.capacity.parent_cgroup import NoCgroup, ParentCgroup, prepare_parent
from db_instance.capacity.policy import CapacityPolicy, Demand
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.system.cgroups import usable_bytes
from runtime.system.processor_time import engine_cpu_s, engine_processes

events = get_logger("instance")

_POLL_S: Final = 1.0
_RETRY_S: Final = 10.0
"""How often the controller retries if it could not limit the engine. Another program may have left the cgroup meanwhile."""


class CapacityController:
    """The control loop that keeps an engine's cgroup limits at the capacity that its load needs."""

    def __init__(self, instance: str = "", find: Callable[[], ParentCgroup] = prepare_parent) -> None:
        """`instance` is a string that is unique among the instances on this machine."""
        self.limited = ""
        """The resources that are limited: "cpu and memory", "cpu", or empty."""
        self.why_not = ""
        """Why the engine, or only its memory, is not limited."""
        self._name = f"sixfold-{hashlib.sha256(instance.encode(errors='replace')).hexdigest()[:12]}"
        self._find = find
        self._capacity = Capacity()
        self._policy = CapacityPolicy()
        self._has_range = asyncio.Event()
        self._exemptions = 0
        self._thread = ThreadPoolExecutor(1, "cgroup")
        """Only this thread touches the cgroup, so the changes keep their order."""
        self._cgroup: Cgroup | None = None
        self._written: float | None = None

    @property
    def acus(self) -> float:
        """The current capacity; 0 in a cluster without a maximum."""
        return self._policy.acus if self._capacity.max_acu else 0.0

    @property
    def least_bytes(self) -> int:
        """The memory that the engine can always count on."""
        least = round(max(self._capacity.min_acu, ACU_STEP) * BYTES_PER_ACU)
        return min(least, usable_bytes()) if self._capacity.max_acu else usable_bytes()

    def take(self, capacity: Capacity) -> None:
        self._capacity = capacity
        self._policy.set_range(capacity.min_acu, capacity.max_acu)
        if capacity.max_acu:
            self._has_range.set()
        else:
            self._has_range.clear()

    @contextmanager
    def unlimited(self) -> Iterator[None]:
        """Lift the limits during work that a failover waits for."""
        self._exemptions += 1
        self._lift()
        try:
            yield
        finally:
            self._exemptions -= 1

    async def adjust_capacity(self, serves: Callable[[], bool], clock: Clock) -> None:
        """Limit one run of the engine, until cancelled."""
        while True:
            await self._has_range.wait()
            try:
                await self._follow_load(serves, clock)
            finally:
                self._lift()

    async def _follow_load(self, serves: Callable[[], bool], clock: Clock) -> None:
        """Adjust the limits each second. The first second has none, so a new writer starts with the capacity that
        its clients need."""
        in_thread, policy = asyncio.get_running_loop().run_in_executor, self._policy
        await in_thread(self._thread, self._move_into_cgroup)
        then_s, (used_s, before) = clock.monotonic(), await in_thread(self._thread, self._measure)
        tried_s = then_s
        while self._capacity.max_acu:
            if not self.limited and then_s - tried_s >= _RETRY_S:
                tried_s = then_s
                await in_thread(self._thread, self._move_into_cgroup)
                _, before = await in_thread(self._thread, self._measure)
            await clock.sleep(_POLL_S)
            now_s, (cpu_s, now) = clock.monotonic(), await in_thread(self._thread, self._measure)
            if is_due := serves() and not self._exemptions and bool(self._capacity.max_acu):
                policy.take(_load(now_s - then_s, cpu_s - used_s, before, now), now_s)
            await in_thread(self._thread, self._limit, policy.acus if is_due else None)
            then_s, used_s, before = now_s, max(used_s, cpu_s), now

    def _lift(self) -> None:
        if self._cgroup is not None:
            self._thread.submit(self._limit, None)

    async def close(self) -> None:
        if self._cgroup is not None:
            await asyncio.get_running_loop().run_in_executor(self._thread, self._cgroup.close)

    # These methods run in the cgroup thread.

    def _move_into_cgroup(self) -> None:
        try:
            parent = self._find()
            self._cgroup = self._cgroup or Cgroup(parent, self._name)
            if not any(engine_processes()):
                raise NoCgroup("/proc does not list the engine's processes")
            self._cgroup.admit(engine_processes())
        except (NoCgroup, OSError) as error:
            self._give_up(error)
        else:
            self.limited = "cpu and memory" if self._cgroup.parent.has_memory else "cpu"
            self.why_not = _why_no_memory(self._cgroup.parent)

    def _measure(self) -> tuple[float, Pressure]:
        if self._cgroup is not None and self.limited:
            try:
                return engine_cpu_s(), self._cgroup.pressure(self._policy.acus)
            except OSError as error:  # somebody has disabled the controllers
                self._give_up(error)
        return engine_cpu_s(), Pressure()

    def _limit(self, acus: float | None) -> None:
        acus = acus if self.limited else None
        if self._cgroup is not None and acus != self._written:
            self._written = acus
            try:
                self._cgroup.limit(acus)
            except OSError as error:
                self._give_up(error)

    def _give_up(self, error: Exception) -> None:
        reason = str(error)
        if isinstance(error, OSError):
            reason = f"{error.filename or 'its cgroup'}: {error.strerror}"
        if reason != self.why_not:
            events.warning("capacity.not_limited", reason=reason)
        self.limited, self.why_not = "", reason


def _load(seconds: float, cpu_s: float, before: Pressure, now: Pressure) -> Demand:
    return Demand(
        max(cpu_s, 0.0) / seconds,
        (now.throttled_periods - before.throttled_periods) * PERIOD_US / 1e6 / max(seconds, _POLL_S),
        now.fixed_bytes,
        now.is_full and now.refaults > before.refaults,
    )


def _why_no_memory(parent: ParentCgroup) -> str:
    if parent.version == 1:
        return "this machine has cgroup v1"
    return "" if parent.has_memory else f"{parent.folder}/cgroup.subtree_control lacks `memory`"
