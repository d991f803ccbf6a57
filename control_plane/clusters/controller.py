"""Reconciles clusters' processes with their specs: stops, starts and removes instances, and deletes clusters.

Desired state is stored before any process is touched, so the next leader completes what this one has started.
"""

from contextlib import nullcontext
from functools import partial
from typing import Final

from cluster.phase import Phase, Transition
from control_plane.clusters.deletion_rules import is_due, without_outlived_ttl
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.probes.deployment_clock import DeploymentClock
from control_plane.state import rules
from control_plane.state.clusters import cluster_specs
from control_plane.state.clusters.local_regions import check_can_be_headless
from control_plane.state.state import Rule, State
from runtime.clock import LONG_IDLE_TICK_S, until_tick
from runtime.logs import get_logger
from runtime.loops import ErrorLog, run_loop
from volume.errors import InvalidRequest, StaleEpoch, VolumeBusy, VolumeError

events = get_logger("control.upkeep")

_POLL_S: Final = 1.0


class ClusterController:
    """The controller that applies cluster specs."""

    def __init__(
        self, metadata: Metadata, clusters: Clusters, machines: MachineRegistry, clock: DeploymentClock
    ) -> None:
        self._metadata = metadata
        self._clusters = clusters
        self._machines = machines
        self._clock = clock
        self._dirty: set[str] = set()
        """Clusters whose processes may not match the metadata."""

    async def run(self) -> None:
        """Reconcile the clusters, and delete those that are due, until cancelled."""
        state = await self._metadata.state()
        self._dirty |= {name for name in state.named() if state.is_cluster(name)}
        await run_loop(
            self._reconcile,
            lambda: until_tick(LONG_IDLE_TICK_S if self._metadata.known.all_clusters_idle else _POLL_S),
        )

    async def _reconcile(self) -> None:
        for name in self._due(await self._metadata.state()):
            with ErrorLog("upkeep.put_off", VolumeError, OSError, cluster=name):
                await self._reconcile_cluster(name)

    def _due(self, state: State) -> list[str]:
        now_s = self._clock.now()
        ended = (each.volume.name for each in state.records.values() if each.spec.is_over(now_s))
        over = {name for name in ended if self._is_due(state, name) or not is_due(state, name, now_s)}
        shrinking = {each.cluster for each in state.instances if each.leaving}
        return [
            name for name in sorted(over | shrinking | self._dirty) if not self._clusters.lock(name).locked()
        ]

    def _is_due(self, state: State, name: str) -> bool:
        history = self._clock.history()
        is_delayed = state.phase(name) is not Phase.DELETING and history.delays_expiry(state.spec(name))
        return is_due(state, name, history.now_s) and not is_delayed

    async def _reconcile_cluster(self, name: str) -> None:
        if self._machines.is_stopping:
            return
        async with self._clusters.lock(name):
            state = await self._metadata.change(without_outlived_ttl, name, self._clock.now())
            if self._is_due(state, name):
                await self._clusters.delete_locked(name)
            await self.settle(name)

    async def change(self, name: str, rule: Rule) -> None:
        """Change a cluster or its instances, and return once its processes have been started or stopped."""
        async with self._clusters.lock(name):
            cluster_specs.check_cluster(state := await self._metadata.state(), name)
            restarts = cluster_specs.restarts_writer(state, rule(state), name)
            async with self._clusters.holding_clients(name) if restarts else nullcontext():
                await self._metadata.change(rule)
            await self.settle(name)

    async def drop(self, id: str, *, only_reader: bool = False) -> None:
        """Remove an instance. If it is the writer, switch over first.

        `only_reader` refuses the writer instead, and accepts a reader that is managed externally.
        """
        name = (await self._metadata.state()).instance(id).cluster
        async with self._clusters.lock(name):
            state = await self._metadata.state()
            self._clusters.refuse_multi_writer(state, name)
            if not only_reader:
                self._check_droppable(state, name, id)
                if state.writer_of(name) == id and state.spec(name).runs:
                    await self._try_switchover(state, name)
            await self._metadata.change(cluster_specs.begin_removal, id, only_reader=only_reader)
            await self.settle(name)

    def _check_droppable(self, state: State, name: str, id: str) -> None:
        if not state.instance(id).machine:
            raise InvalidRequest(
                f"cannot remove {id}: it is managed externally; stop it there, then run `sixfold"
                f" instances remove {id}`"
            )
        if state.database(name).region_state.others and len(state.instances_of(name)) == 1:
            check_can_be_headless(state, name, f"cannot remove {id}")

    async def _try_switchover(self, state: State, name: str) -> None:
        """Try a switchover.

        If no other instance responds now, a failover follows once the writer is removed.
        """
        if len(state.instances_of(name)) > 1:
            await self._clusters.reconcile_controllers()
            try:
                await self._clusters.failover_of(name).switch_over("")
            except (VolumeBusy, StaleEpoch) as error:
                events.info("writer.not_handed_over", cluster=name, reason=str(error))

    async def settle(self, name: str) -> None:
        """Make the cluster's processes match its spec. The caller must hold the cluster's lock."""
        self._dirty.add(name)
        self._clusters.wake()
        state = await self._metadata.state()
        instances, phase = state.instances_of(name), state.phase(name)
        for id in (each.id for each in instances if each.leaving):
            await self._machines.stop([id])
            await self._machines.remove(id, partial(rules.remove_instance, id=id))
        if phase is not Phase.RUNNING:
            await self._clusters.stop_controller(name)
            await self._machines.stop([each.id for each in instances])
            await self._metadata.change(rules.transition, name, Transition.HALTED)
        self._clusters.routing_table.note_change()
        self._clusters.wake()
        await self._machines.start([each.id for each in (await self._metadata.state()).instances_of(name)])
        self._dirty.discard(name)
