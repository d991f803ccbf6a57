"""Routes each request of proto/regions.proto to the handlers of its cluster.

An operator names the cluster. Another region names the global database, because its own cluster has another name.
"""

from pathlib import Path

from google.protobuf.message import DecodeError

from clients.regions import FIRST_REGION_STATE, region_state_from
from control_plane.metadata.metadata import Metadata
from control_plane.regions.registry import RegionControllers
from control_plane.regions.rpc import RegionHandlers
from proto import regions_pb2 as pb
from runtime.clock import Clock
from runtime.rpc.transport import Transport
from volume.errors import UnknownFormat
from volume.ids import MAIN_VOLUME


class RegionRouter:
    """The RPC service for the global databases of all clusters."""

    def __init__(
        self, controllers: RegionControllers, metadata: Metadata, transport: Transport, clock: Clock
    ) -> None:
        self._controllers = controllers
        self._metadata = metadata
        self._transport = transport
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
        return await self._handlers("", request.topology.id).meet(request)

    async def join(self, request: pb.JoinRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster).join(request)

    async def switchover(self, request: pb.SwitchoverRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster, request.database).switchover(request)

    async def promote(self, request: pb.PromoteRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster).promote(request)

    async def catch_up(self, request: pb.CatchUpRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster).catch_up(request)

    async def limit_lag(self, request: pb.LimitLagRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster, request.database).limit_lag(request)

    async def leave(self, request: pb.LeaveRequest) -> pb.RegionState | None:
        return await self._handlers(request.cluster, request.database).leave(request)

    async def status(self, cluster: str) -> pb.GlobalStatus | None:
        has_regions = (await self._metadata.state()).region_state(cluster).others
        return await self._handlers(cluster).status() if has_regions else None

    def _handlers(self, cluster: str, database: str = "") -> RegionHandlers:
        controllers = self._controllers
        found = controllers.of_database(database) if database else controllers.of(cluster or MAIN_VOLUME)
        return RegionHandlers(found, self._metadata, self._transport, self._clock)
