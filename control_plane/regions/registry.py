"""The region controllers of a deployment: one for each cluster that belongs, or may belong, to a global database."""

import asyncio
from collections.abc import Callable

from cluster.regions import RegionState
from control_plane.metadata.metadata import Metadata
from control_plane.regions.controller import RegionController
from control_plane.state.clusters.global_clusters import assign_global_hosts
from control_plane.state.clusters.local_regions import with_present_addresses
from runtime.loops import Signal
from volume.errors import InvalidRequest, no_such_cluster
from volume.ids import MAIN_VOLUME


class RegionControllers:
    """Creates, runs and finds the region controllers. `main` always has one."""

    def __init__(self, metadata: Metadata, new_controller: Callable[[str], RegionController]) -> None:
        self._metadata = metadata
        self._new_controller = new_controller
        self._controllers = {MAIN_VOLUME: new_controller(MAIN_VOLUME)}
        self._changed = Signal()

    async def start(self, first: RegionState | None) -> None:
        """Load the region states. `first` is the initial state of `main` in a new secondary region."""
        await self._metadata.change(lambda state: assign_global_hosts(with_present_addresses(state)))
        await self.of(MAIN_VOLUME).start(first)
        for cluster, _ in (await self._metadata.state()).region_states:
            await self.of(cluster).start(None)

    async def reload(self) -> None:
        """Load the region states after a transaction has changed those of several clusters."""
        names = (MAIN_VOLUME, *(name for name, _ in (await self._metadata.state()).region_states))
        for each in [self.of(name) for name in names]:
            await each.change(lambda unchanged: unchanged)

    async def exchange_with_all(self) -> None:
        """Exchange each topology with its other regions.

        Call this before any instance gets an assignment: another region may have been promoted while this one
        was down.
        """
        await asyncio.gather(*(it.meet(region) for it in self.all() for region in it.region_state.others))

    async def run(self) -> None:
        """Run the controllers, until cancelled."""
        tasks: dict[RegionController, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                wanted = self.all()
                for each in tasks.keys() - wanted:
                    tasks.pop(each).cancel()
                tasks |= {each: group.create_task(each.run()) for each in wanted if each not in tasks}
                await self._changed.wait(None)

    def all(self) -> list[RegionController]:
        self._drop_obsolete()
        return list(self._controllers.values())

    def of(self, cluster: str) -> RegionController:
        """Return the cluster's controller. Raises InvalidRequest if there is no such cluster."""
        self._drop_obsolete()
        if cluster not in self._controllers:
            if not self._metadata.known.is_cluster(cluster):
                raise InvalidRequest(no_such_cluster(cluster))
            self._controllers[cluster] = self._new_controller(cluster)
            self._changed.set()
        return self._controllers[cluster]

    def of_database(self, id: str, region: str = "") -> RegionController:
        """Return the controller of a region of the global database with this id; without a region, the primary's.

        If there is none, return another one, which rejects the request.
        """
        found = [it for it in self.all() if it.region_state.topology and it.region_state.topology.id == id]
        for each in found:
            if each.region_state.own == region or not (region or each.region_state.follows):
                return each
        return found[0] if found else self._controllers[MAIN_VOLUME]

    def _drop_obsolete(self) -> None:
        """Drop the controllers of deleted and renamed clusters, even if another cluster has the name now."""
        state = self._metadata.known
        for name, each in list(self._controllers.items()):
            if not state.is_cluster(name) or each.region_state.serial > state.region_state(name).serial:
                del self._controllers[name]
                self._changed.set()
