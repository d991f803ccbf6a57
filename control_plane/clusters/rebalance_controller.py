"""Moves instances and storage nodes when machines join and leave (control_plane/machines/rebalance_rules.py).

The next leader can continue from any step.
"""

import asyncio
from typing import Final

from cluster.processes import DesiredState
from cluster.writer_group import majority_of
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.placement_rules import machine_for
from control_plane.machines.process_rules import hold
from control_plane.machines.rebalance_rules import instances_to_move, move_instance, rebalance
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.state.models.core import Instance
from control_plane.state.models.machines import ProcessOverride
from control_plane.state.state import State
from runtime.clock import Clock
from runtime.logs import get_logger
from runtime.loops import ErrorLog, run_loop
from volume.errors import VolumeBusy, VolumeError

events = get_logger("control.machines")

_POLL_S: Final = 1.0
_START_S: Final = 30.0
"""How long the next move in a cluster waits for the previously moved instance to serve."""


class RebalanceController:
    """The controller that rebalances processes across machines."""

    def __init__(
        self, metadata: Metadata, machine_registry: MachineRegistry, clusters: Clusters, clock: Clock
    ) -> None:
        self._metadata = metadata
        self._machine_registry = machine_registry
        self._clusters = clusters
        self._clock = clock
        self._started_s = clock.monotonic()
        self._last_move: dict[str, tuple[str, float]] = {}
        """By cluster: the instance that has moved last, and when."""
        self._move_errors: dict[str, ErrorLog] = {}
        self._rebalanced: tuple[State, set[str]] | None = None
        """The state after the last rebalance, and the machines that were gone then."""

    async def run(self) -> None:
        """Rebalance until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            errors = ErrorLog("move.put_off", VolumeError)
            tasks.create_task(run_loop(self._rebalance, _POLL_S, errors=errors))
            tasks.create_task(run_loop(self._move_instances, _POLL_S))

    async def _rebalance(self) -> None:
        before, gone = await self._metadata.state(), self._machine_registry.gone()
        if self._rebalanced and self._rebalanced[0] is before and self._rebalanced[1] == gone:
            return
        async with self._machine_registry.placement_lock:
            after = await self._metadata.change(lambda state: rebalance(state, gone))
        if after.endpoints != before.endpoints:
            self._clusters.routing_table.note_change()
        ids, clusters = {each.id for each in after.instances}, {each.cluster for each in after.instances}
        self._last_move = {name: last for name, last in self._last_move.items() if name in clusters}
        self._move_errors = {id: errors for id, errors in self._move_errors.items() if id in ids}
        self._machine_registry.wake()
        self._rebalanced = after, gone

    async def _move_instances(self) -> None:
        for each in instances_to_move(self._metadata.known):
            with self._move_errors.setdefault(
                each.id, ErrorLog("move.put_off", VolumeError, instance=each.id)
            ):
                async with self._clusters.lock(each.cluster):
                    await self._step(each)

    async def _step(self, instance: Instance) -> None:
        state = await self._metadata.state()
        if self._machine_registry.is_stopping or instance not in instances_to_move(state):
            return
        # This raises if no machine could start the instance.
        machine_for(state, instance, self._machine_registry.heard())
        if not state.machine(instance.machine).removed:
            if not await self._may_stop(state, instance):
                return
            await self._stop(instance)
        async with self._machine_registry.placement_lock:
            state = await self._metadata.change(
                lambda now: move_instance(now, instance.id, self._machine_registry.heard())
            )
        self._last_move[instance.cluster] = instance.id, self._clock.monotonic()
        self._machine_registry.wake()
        self._clusters.wake()
        events.info("instance.moved", id=instance.id, to=state.instance(instance.id).machine)

    async def _may_stop(self, state: State, instance: Instance) -> bool:
        """May the instance stop now? A writer first switches over, if another instance serves clients."""
        cluster = instance.cluster
        if ProcessOverride(instance.id, DesiredState.STOPPED) in state.overrides:
            return True  # its move has begun, possibly under an earlier leader
        if not (state.spec(cluster).runs and state.has_volume(cluster) and state.writer_terms(cluster)):
            return True
        promoted = state.writer_terms(cluster)[0]
        serving = {
            it.id for it in self._clusters.routing_table.targets() if it.cluster == cluster and it.serves
        }
        if group := state.group_of(cluster):
            return len(serving - {instance.id}) >= majority_of(len(group.members))
        last, moved_s = self._last_move.get(cluster, ("", self._started_s))
        is_stable = promoted.writer in serving and promoted.served_at_s is not None
        if self._clock.monotonic() - moved_s < _START_S and not (is_stable and last in {"", *serving}):
            return False
        if promoted.writer != instance.id:
            # A reader must stay during a failover: without its response, the new writer would wait for a
            # whole lease.
            return promoted.served_at_s is not None or abs(self._clock.now() - promoted.lost_at_s) > _START_S
        moving = {each.id for each in instances_to_move(state)}
        others = [each for each in state.instances_of(cluster) if each.id in serving - {instance.id}]
        if not (staying := [each for each in others if each.id not in moving]):
            return not others  # readers move first
        successor = min(staying, key=lambda each: each.tier)
        await self._clusters.failover_of(instance.cluster).switch_over(successor.id, "its machine changes")
        return False

    async def _stop(self, instance: Instance) -> None:
        """Stop the instance on a reachable machine.

        Two processes with the same name must never run at once.
        """
        self._check_reachable(instance.machine)
        await self._metadata.change(lambda state: hold(state, [instance.id], DesiredState.STOPPED))
        await self._machine_registry.stop([instance.id])
        self._check_reachable(instance.machine)

    def _check_reachable(self, machine: str) -> None:
        if machine not in self._machine_registry.heard():
            raise VolumeBusy(f"the machine {machine} is unreachable")
