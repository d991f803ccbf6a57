"""Renames a cluster or an instance. Both names are on the instances' command lines, so the cluster restarts.

If the control plane stops in between, the next leader finishes the restart, under whichever name is stored.
"""

from contextlib import AsyncExitStack

from cluster.phase import Transition
from control_plane.clusters import rename_rules
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.state import rules
from control_plane.state.state import Rule, State


class Renamer:
    """The two rename operations. `finish` is applied in the transaction in which the name changes."""

    def __init__(
        self, metadata: Metadata, clusters: Clusters, controller: ClusterController, machines: MachineRegistry
    ) -> None:
        self._metadata = metadata
        self._clusters = clusters
        self._controller = controller
        self._machines = machines

    async def rename_cluster(self, old: str, new: str, finish: Rule) -> None:
        def rule(state: State) -> State:
            renamed = rename_rules.rename_cluster(state, old, new)
            return finish(rename_rules.move_cluster(renamed, new, self._machines.endpoints_for(new, 0)))

        async with AsyncExitStack() as stack:
            for name in sorted({old, new}):
                await stack.enter_async_context(self._clusters.lock(name))
            rule(await self._metadata.state())  # a request that would fail must not interrupt the clients
            name = old
            try:
                await self._halt(old)
                async with self._machines.placement_lock:
                    await self._metadata.change(rule)
                name = new
            finally:
                await self._controller.settle(name)

    async def rename_instance(self, old: str, new: str, finish: Rule) -> None:
        def rule(state: State) -> State:
            return finish(rename_rules.rename_instance(state, old, new))

        cluster = (await self._metadata.state()).instance(old).cluster
        async with self._clusters.lock(cluster):
            rule(await self._metadata.state())
            try:
                await self._halt(cluster)
                await self._machines.remove(old, rule)
            finally:
                await self._controller.settle(cluster)

    async def _halt(self, cluster: str) -> None:
        state = await self._metadata.change(rules.transition, cluster, Transition.RESTART)
        await self._clusters.stop_controller(cluster)
        await self._machines.stop([each.id for each in state.instances_of(cluster)])
