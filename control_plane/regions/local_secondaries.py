"""Creates and detaches the secondary regions that are clusters of their primary's deployment.

control_plane/state/clusters/local_regions.py has the rules.
"""

from contextlib import suppress

from cluster import volume_names
from cluster.regions import Region
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.operations import ClusterStartOptions
from control_plane.metadata.metadata import Metadata
from control_plane.regions.registry import RegionControllers
from control_plane.state.clusters import local_regions as rules
from control_plane.state.clusters.regions import new_global_database, topology_of
from control_plane.state.rules import delete_volume
from control_plane.state.state import Rule, State, unchanged
from volume.errors import InvalidRequest, VolumeError


class LocalSecondaries:
    """The operations that fork a primary for one of its secondaries. A caller must not cancel them."""

    def __init__(
        self, metadata: Metadata, clusters: Clusters, controllers: RegionControllers, control: str
    ) -> None:
        """`control` is the address of this control plane."""
        self._metadata = metadata
        self._clusters = clusters
        self._controllers = controllers
        self._control = control

    async def create(
        self, name: str, region: str, source: str, source_region: str, start: ClusterStartOptions
    ) -> None:
        """Create a headless secondary. It gets its name and its role together, so it never accepts writes."""
        primary = self._controllers.of(rules.primary_of(await self._metadata.state(), source))
        user = await primary.check_can_be_followed()

        def finish(state: State) -> State:
            own = Region(source_region, rules.address_of(state, primary.cluster), self._control)
            first = new_global_database(own, user, *primary.stamp())
            # The role comes first, so that settings which a region cannot have are refused.
            state = start.finish(rules.add_secondary(state, name, region, primary.cluster, first))
            return rules.share_admin(state, primary.cluster)

        await self._clusters.create(primary.cluster, name, None, start._replace(finish=finish))
        await self._controllers.reload()

    async def prepare_for_instance(self, name: str) -> None:
        """Bring the volume of a headless secondary up to date.

        The caller must hold the cluster's lock until it has added the instance. The other regions retain their
        log for the cluster meanwhile.
        """
        if rules.is_headless(state := await self._metadata.state(), name):
            primary = self._controllers.of(rules.primary_of(state, name))
            await primary.until_serving("the primary does not retain its log yet")
            await primary.checkpoint()  # PostgreSQL needs one between a promotion and a new standby
            await self._renew_volume(name, state)
            self._controllers.of(name).stuck = ""
            await self._controllers.reload()

    async def detach(self, name: str) -> None:
        """Make the secondary independent. If it has instances, wait until it accepts writes."""
        controller = self._controllers.of(name)

        def detached(state: State) -> State:
            return rules.detach(state, name, *controller.stamp())

        async with self._clusters.lock(name):
            if rules.is_headless(state := await self._metadata.state(), name):
                await self._renew_volume(name, state, detached)
            else:
                await self._metadata.change(detached)
            await self._controllers.reload()
        if state.instances_of(name):
            await controller.until_serving(f"{name} was detached, but is not accepting connections yet")

    async def _renew_volume(self, name: str, before: State, finish: Rule = unchanged) -> None:
        """Fork the cluster that was the primary in `before`. Raises VolumeBusy if it no longer is."""
        primary, fork = rules.primary_of(before, name), volume_names.creating(name)
        mark = topology_of(before.region_state(primary)).mark
        try:
            await self._clusters.forks.fork(primary, fork)
            await self._metadata.change(lambda state: finish(rules.renew_volume(state, name, fork, mark)))
        except VolumeError:
            with suppress(InvalidRequest):  # it was not created
                await self._metadata.change(delete_volume, fork)
            raise
