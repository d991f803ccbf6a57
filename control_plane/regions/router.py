"""Routes each request of proto/regions.proto to the handlers of its cluster.

An operator names the cluster. Another region names the global database, because its own cluster has another name.
Local members forward nothing: a request for their primary goes to its handlers at once.
"""

from dataclasses import replace
from pathlib import Path

from google.protobuf.message import DecodeError

from clients.regions import FIRST_REGION_STATE, region_state_from, region_state_message
from control_plane.metadata.metadata import Metadata
from control_plane.regions.local_secondaries import LocalSecondaries
from control_plane.regions.registry import RegionControllers
from control_plane.regions.rpc import RegionHandlers
from control_plane.state.clusters.local_regions import local_members, primary_of
from control_plane.state.clusters.regions import secondary_region, topology_of, without
from proto import regions_pb2 as pb
from runtime.clock import Clock
from runtime.uninterrupted import uninterrupted
from volume.errors import InvalidRequest, UnknownFormat
from volume.ids import MAIN_VOLUME


class RegionRouter:
    """The RPC service for the global databases of all clusters."""

    def __init__(
        self, controllers: RegionControllers, secondaries: LocalSecondaries, metadata: Metadata, clock: Clock
    ) -> None:
        self._controllers = controllers
        self._metadata = metadata
        self._secondaries = secondaries
        self._clock = clock

    async def start(self, folder: Path) -> None:
        """Load the region states. `sixfold regions follow` leaves the initial one of `main` in `folder`."""
        file = folder / FIRST_REGION_STATE
        try:
            first = region_state_from(pb.RegionState.FromString(file.read_bytes())) if file.exists() else None
        except DecodeError as error:
            raise UnknownFormat(
                f"{file} is corrupt: run `sixfold regions follow` with an empty --dir"
            ) from error
        await self._controllers.start(first)
        file.unlink(missing_ok=True)

    async def meet(self, request: pb.MeetRequest) -> pb.MeetReply:
        return await self._handlers("", request.topology.id, request.region).meet(request)

    async def join(self, request: pb.JoinRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster).join(request)

    async def switchover(self, request: pb.SwitchoverRequest) -> pb.RegionState | None:
        state, cluster = await self._metadata.state(), request.cluster or MAIN_VOLUME
        if (primary := primary_of(state, cluster)) != cluster:
            request.to = request.to or state.region_state(cluster).own
        return await self._handlers(primary, request.database).switchover(request)

    async def promote(self, request: pb.PromoteRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster).promote(request)

    async def catch_up(self, request: pb.CatchUpRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster).catch_up(request)

    async def limit_lag(self, request: pb.LimitLagRequest) -> pb.RegionState | None:
        primary = primary_of(await self._metadata.state(), request.cluster or MAIN_VOLUME)
        return await self._handlers(primary, request.database).limit_lag(request)

    async def leave(self, request: pb.LeaveRequest) -> pb.RegionState | None:
        state, cluster = await self._metadata.state(), request.cluster or MAIN_VOLUME
        if request.database:
            cluster = self._controllers.of_database(request.database).cluster
        if not (members := local_members(state, cluster)):
            return await self._handlers(cluster, request.database).leave(request)
        before = state.region_state(primary_of(state, cluster))
        if request.database not in ("", topology_of(before).id):
            raise InvalidRequest("the two regions do not belong to the same global database")
        region = secondary_region(before, request.region or state.region_state(cluster).own).name
        await uninterrupted(self._secondaries.detach(members[region]))
        return region_state_message(replace(without(before, region), own=region))

    async def status(self, cluster: str) -> pb.GlobalStatus | None:
        has_regions = (await self._metadata.state()).region_state(cluster).others
        return await self._handlers(cluster).status() if has_regions else None

    def _handlers(self, cluster: str, database: str = "", region: str = "") -> RegionHandlers:
        controllers = self._controllers
        found = (
            controllers.of_database(database, region) if database else controllers.of(cluster or MAIN_VOLUME)
        )
        return RegionHandlers(found, self._metadata, self._clock)
