"""Auto-pauses idle clusters, and resumes them (control_plane/clusters/capacity_rules.py).

A pause is stored before any process stops, so control_plane/clusters/controller.py completes one that an earlier leader has started.

No process of a paused cluster remains. A sleeping instance would answer slightly sooner, but cost 20 MiB for
each clone.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from cluster.phase import PAUSED_PHASES
from control_plane.clusters import capacity_rules
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.probes.health import answers
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.models.core import InstanceReport
from control_plane.state.state import State
from runtime.clock import LONG_IDLE_TICK_S, Clock, until_tick
from runtime.logs import get_logger
from runtime.loops import Signal, run_loop
from runtime.uninterrupted import uninterrupted
from volume.errors import VolumeError

events = get_logger("control.pauses")

_POLL_S: Final = 1.0
_HOLD_S: Final = 5.0
_RECHECK_DELAYS_S: Final = (0.02, 0.1, 0.3)
"""The delays before the final checks of the engines.

Sessions that a gateway has closed need a moment to exit.
"""

_HEAD_START_S: Final = 3.0
"""How long readers wait for their writer on a resume, because they would compete with it for CPU."""

_READERS_S: Final = 10.0


class AutoPauseController:
    """The auto-pause controller."""

    def __init__(
        self,
        metadata: Metadata,
        rpc_clients: RpcClients,
        node_poller: NodePoller,
        clusters: Clusters,
        controller: ClusterController,
        machines: MachineRegistry,
        clock: Clock,
    ) -> None:
        self.awake_because: Final[dict[str, str]] = {}
        """By cluster: what last postponed its auto-pause."""
        self.wakes: Final[Counter[str]] = Counter()
        self._metadata = metadata
        self._rpc_clients = rpc_clients
        self._node_poller = node_poller
        self._clusters = clusters
        self._gateways = clusters.routing_table.gateways
        self._controller = controller
        self._machines = machines
        self._clock = clock
        self._last_active_s: dict[str, float] = {}
        self._operations: Counter[str] = Counter()
        self._wakeup = Signal()

    async def run(self) -> None:
        """Pause idle clusters until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            await run_loop(
                partial(self._reconcile, tasks),
                lambda: until_tick(LONG_IDLE_TICK_S if self._metadata.known.all_clusters_idle else _POLL_S),
                wake=self._wakeup,
            )

    async def _reconcile(self, tasks: asyncio.TaskGroup) -> None:
        state = await self._metadata.state()
        awake = [name for name, it in state.named().items() if it.spec.capacity.pauses and it.spec.runs]
        for name in self._last_active_s.keys() - awake:
            del self._last_active_s[name]
            self.awake_because.pop(name, None)
        for name in self.wakes.keys() - state.named().keys():
            del self.wakes[name]
        for name in awake:
            if self._is_due(state, name) and not self._clusters.lock(name).locked():
                tasks.create_task(self._try_to_pause(name))

    def record_activity(self, name: str, how: str) -> None:
        """Reset the cluster's idle timer."""
        self._last_active_s[name], self.awake_because[name] = self._clock.monotonic(), how

    def _is_due(self, state: State, name: str) -> bool:
        seen = self._node_poller.instance_reports()
        reports = {id: each.report for id, each in seen.items() if answers(each.ago_s)}
        if why := self._pause_blocker(state, name, reports):
            self.record_activity(name, why)
        now_s = self._clock.monotonic()
        return now_s - self._last_active_s.setdefault(name, now_s) >= state.spec(name).capacity.pause_after_s

    def _pause_blocker(self, state: State, name: str, reports: dict[str, InstanceReport]) -> str:
        if self._operations[name]:
            return "an operator changes it"
        if not self._gateways.heard():
            return "no gateway is responding"
        return capacity_rules.pause_blocker(state, name, reports, self._gateways.sum_of(name))

    async def _try_to_pause(self, name: str) -> None:
        async with self._clusters.lock(name):
            state = await self._metadata.state()
            spec = state.spec(name)
            if self._machines.is_stopping or not (spec.capacity.pauses and spec.runs):
                return
            if self._gateways.hold_of(name).number or not self._is_due(state, name):
                return
            try:
                why = await self._pause(name)
            except (VolumeError, OSError) as error:
                why = str(error) or type(error).__name__
            finally:
                self._gateways.release(name)
            if why:
                self.record_activity(name, why)
                events.info("pause.called_off", cluster=name, reason=why)

    async def _pause(self, name: str) -> str:
        """Pause the cluster. Returns why the pause was aborted, or ""."""
        last_active_s = self._last_active_s[name]
        events.info("pause.begun", cluster=name)
        is_held = await self._gateways.hold(name, _HOLD_S, pausing=True)
        for delay_s in _RECHECK_DELAYS_S:
            await self._clock.sleep(delay_s)
            if why := capacity_rules.gateway_pause_blocker(self._gateways.sum_of(name), is_held=is_held):
                return why
            state = await self._metadata.state()
            if not (why := self._pause_blocker(state, name, await self._fresh_reports(state, name))):
                break
        if why or self._last_active_s.get(name) != last_active_s:
            return why or self.awake_because.get(name, "clients are using it")
        await self._metadata.change(lambda now: capacity_rules.pause(now, name, self._clock.now()))
        await self._clusters.stop_controller(name)
        self._gateways.release(name)
        await self._controller.settle(name)
        events.info("cluster.paused", cluster=name)
        return ""

    async def _fresh_reports(self, state: State, name: str) -> dict[str, InstanceReport]:
        instances = state.instances_of(name)
        reports = await asyncio.gather(*(self._rpc_clients.fresh_report(each.address) for each in instances))
        return {each.id: report for each, report in zip(instances, reports, strict=True)}

    async def wake(self, name: str, who: str) -> None:
        """Resume the cluster, and wait a limited time for its writer.

        Aborts a pause that is not stored yet.
        """
        if (await self._metadata.state()).spec(name).capacity.pauses:
            self.record_activity(name, "clients are using it")
            await uninterrupted(self._resume(name, who))

    async def _resume(self, name: str, who: str) -> None:
        async with self._clusters.lock(name):
            if (await self._metadata.state()).phase(name) not in PAUSED_PHASES or self._machines.is_stopping:
                return
            state = await self._metadata.change(
                lambda now: capacity_rules.resume(now, name, who, self._clock.now())
            )
            self.wakes[name] += 1
            self._wakeup.set()
            self.record_activity(name, "clients are using it")
            try:
                await self._start_writer(state, name)
            finally:
                await self._controller.settle(name)
            events.info("cluster.resumed", cluster=name)

    async def _start_writer(self, state: State, name: str) -> None:
        writer = state.writer_of(name)
        ids = {each.id for each in state.instances_of(name)}
        with self._machines.delaying(ids - {writer}):
            self._machines.wake()
            await self._clusters.reconcile_controllers()
            if writer in ids:
                await self._until_serving(name, any, _HEAD_START_S)

    async def _until_serving(self, name: str, enough: Callable[[list[bool]], bool], within_s: float) -> None:
        table = self._clusters.routing_table
        await table.changed.until(
            lambda: enough([it.serves for it in table.targets() if it.cluster == name] or [False]), within_s
        )

    @asynccontextmanager
    async def awake(self, name: str, who: str) -> AsyncIterator[None]:
        """Resume the cluster, and prevent auto-pause during a block that needs running instances."""
        self._operations[name] += 1
        try:
            asked_s = self._clock.now()
            await self.wake(name, who)
            # A client may have just resumed the cluster, and then its readers are still starting.
            if (await self._metadata.state()).spec(name).woken_s > asked_s - _READERS_S:
                await self._until_serving(name, all, _READERS_S)
            yield
        finally:
            self._operations[name] -= 1
            self._operations += Counter()  # drops zero counts
