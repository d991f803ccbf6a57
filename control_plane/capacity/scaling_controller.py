"""Adds and removes readers according to load. scaling_rules.py makes the decisions."""

from collections import deque
from functools import partial
from typing import Final

from cluster.capacity import CORES_PER_ACU, Load
from control_plane.capacity.scaling_rules import Add, InstanceLoad, ScalingPolicy, Step, after
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.operations import start_instance
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.probes.node_poller import NodePoller
from control_plane.state.models.core import ClusterSpec, Instance, InstanceReport
from control_plane.state.state import State
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import run_loop
from volume.errors import VolumeError
from volume.limits import TIER_MAX

events = get_logger("control.scaling")

_POLL_S: Final = 2.0
_FRESH_S: Final = 3.0
_RETRY_S: Final = 30.0
"""The back-off after a failed step."""
_MEAN_S: Final = 60
"""Load is averaged over this time, or over the scale-out cooldown if that is shorter."""


class _Gauge:
    """The recent load of one instance."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float, int]] = deque()
        """Samples of the instance's uptime, CPU time and connections."""

    def read(self, report: InstanceReport, spec: ClusterSpec) -> float | None:
        assert spec.scaling is not None
        samples, age_s = self._samples, report.counts.age_s
        if samples and age_s < samples[-1][0]:  # the instance has restarted
            samples.clear()
        if not samples or age_s > samples[-1][0]:
            samples.append((age_s, report.counts.cpu_s, report.connections))
        while len(samples) > 2 and samples[0][0] < age_s - min(_MEAN_S, spec.scaling.out_cooldown_s):
            samples.popleft()
        if spec.scaling.load is Load.CONNECTIONS:
            return sum(each[2] for each in samples) / len(samples)
        if len(samples) < 2:
            return None
        cores = min(report.cpus, spec.capacity.max_acu * CORES_PER_ACU or report.cpus)
        return 100 * (samples[-1][1] - samples[0][1]) / (age_s - samples[0][0]) / cores


class Autoscaler:
    """The autoscaling controller for all clusters."""

    def __init__(
        self,
        metadata: Metadata,
        node_poller: NodePoller,
        clusters: Clusters,
        controller: ClusterController,
        machines: MachineRegistry,
        clock: Clock,
    ) -> None:
        self._metadata = metadata
        self._node_poller = node_poller
        self._clusters = clusters
        self._controller = controller
        self._machines = machines
        self._clock = clock
        self._watched: dict[str, tuple[ScalingPolicy, dict[str, _Gauge]]] = {}
        self._backoff_until_s: dict[str, float] = {}

    async def run(self) -> None:
        """Scale the clusters until cancelled."""
        await run_loop(self._reconcile, _POLL_S)

    async def _reconcile(self) -> None:
        names, now_s = _to_watch(await self._metadata.state()), self._clock.monotonic()
        self._watched = {name: each for name, each in self._watched.items() if name in names}
        self._backoff_until_s = {name: it for name, it in self._backoff_until_s.items() if it > now_s}
        for name in sorted(names - self._backoff_until_s.keys()):
            try:
                if step := self._next_step(await self._metadata.state(), name):
                    await self._apply(name, step)
            except (VolumeError, OSError) as error:
                events.warning("scaling.put_off", cluster=name, reason=f"{type(error).__name__}: {error}")
                self._backoff_until_s[name] = now_s + _RETRY_S

    def _next_step(self, state: State, name: str) -> Step | None:
        """Return the cluster's next step, if any.

        There is none while it is being changed or has no writer.
        """
        if self._machines.is_stopping or self._clusters.lock(name).locked() or name not in _to_watch(state):
            return None
        spec = state.spec(name)
        if name not in self._watched or self._watched[name][0].scaling != spec.scaling:
            self._watched[name] = ScalingPolicy(spec.scaling), {}
        tracker, gauges = self._watched[name]
        reports = {
            id: seen.report
            for id, seen in self._node_poller.instance_reports().items()
            if seen.ago_s < _FRESH_S and seen.report.serves
        }
        for id in gauges.keys() - reports.keys():
            del gauges[id]
        members = {
            each.id: _instance_load(each, reports.get(each.id), gauges.setdefault(each.id, _Gauge()), spec)
            for each in state.instances_of(name)
            if not each.leaving
        }
        writer = members.pop(state.writer_of(name), None)
        if writer is None or writer.id not in reports:
            return None
        return tracker.decide(writer, list(members.values()), spec.scaled_s, self._clock.now())

    async def _apply(self, name: str, step: Step) -> None:
        record = partial(after, name=name, step=step, now_s=self._clock.now())
        if isinstance(step, Add):
            async with self._clusters.lock(name):
                if name not in _to_watch(await self._metadata.state()):
                    return
                for _ in range(step.count):
                    await start_instance(
                        self._metadata, self._machines, name, tier=TIER_MAX, finish=record, scaled=True
                    )
            self._clusters.wake()
        else:
            await self._controller.change(name, record)
        events.info("scaling.step", cluster=name, step=str(step))


def _to_watch(state: State) -> set[str]:
    names = {it.cluster for it in state.instances if it.dismissed_s or state.spec(it.cluster).scaling}
    return {name for name in names if state.spec(name).runs and not state.is_multi_writer(name)}


def _instance_load(
    instance: Instance, report: InstanceReport | None, gauge: _Gauge, spec: ClusterSpec
) -> InstanceLoad:
    load = gauge.read(report, spec) if report and spec.scaling else None
    sessions = report.connections if report else None
    return InstanceLoad(instance.id, load, sessions, instance.scaled, instance.is_new, instance.dismissed_s)
