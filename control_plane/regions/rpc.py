"""The RPC handlers of a global database: join, switchover, promote and leave."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Final

from clients.instance import ask_writer
from clients.regions import (
    REGIONS,
    region_from,
    region_state_message,
    topology_from,
)
from cluster.regions import Progress, Region, RegionState
from control_plane.metadata.metadata import Metadata
from control_plane.probes.rpc_clients import RpcClients
from control_plane.regions.controller import SOON_S, RegionController, events
from control_plane.regions.report import global_status
from control_plane.state.clusters import regions as rules
from proto import regions_pb2 as pb
from runtime.clock import Clock
from runtime.loops import NO_DEADLINE_S, wait_while
from runtime.rpc.transport import Transport
from runtime.uninterrupted import uninterrupted
from volume.errors import (
    DeadlineExceeded,
    InvalidRequest,
    PeerUnavailable,
    VolumeBusy,
    VolumeError,
)

_STEP_S: Final = 15.0
"""How long each step of a switchover may take, not counting the writer's clean shutdown."""


class RegionHandlers:
    """The RPC handlers for requests from operators and from other regions about one cluster."""

    def __init__(
        self, regions: RegionController, metadata: Metadata, transport: Transport, clock: Clock
    ) -> None:
        self._regions = regions
        self._metadata = metadata
        self._transport = transport
        self._clock = clock

    async def meet(self, request: pb.MeetRequest) -> pb.MeetReply:
        regions, received = self._regions, topology_from(request.topology)
        if request.region != regions.region_state.own:
            raise InvalidRequest(f"another deployment is responding at the address of {request.region}")
        await regions.change(lambda own: rules.merge_topology(own, received))
        progress = (
            await regions.survey(request.awaits) if request.awaits else regions.progress_of(request.region)
        )
        return pb.MeetReply(
            topology=asdict(regions.region_state)["topology"],
            progress=pb.Progress(**progress._asdict()),
            **(await regions.note_own_facts())._asdict(),
        )

    async def join(self, request: pb.JoinRequest) -> pb.RegionState | None:
        regions, new, own = self._regions, region_from(request.region), region_from(request.primary)
        state = await self._metadata.state()
        rules.check_can_be_primary(state, regions.cluster)
        rules.check_own_address(state, regions.cluster, own.sql)
        writer, volume = await regions.writer(), state.volume(regions.cluster)
        writer_state = await ask_writer(self._transport, writer.address, volume.id)
        if writer_state.refuses_readers:
            raise InvalidRequest(
                f"a primary with {writer_state.refuses_readers} cannot have secondary regions"
            )
        first = rules.new_global_database(
            replace(own, name=own.name or "region1"), writer_state.login.user, *self._stamp()
        )
        region_state = await regions.change(
            lambda now: rules.joined(now if now.topology else first, new, own)
        )
        await self._until(regions.survey, lambda it: it.serves, "the primary does not retain its log yet")
        return region_state_message(RegionState(region_state.others[-1].name, region_state.topology))

    async def switchover(self, request: pb.SwitchoverRequest) -> pb.RegionState | None:
        region_state = self._region_state(request.database)
        if region_state.follows:
            request.to = request.to or region_state.own
            return await self._forward(request, 5 * _STEP_S)
        return region_state_message(
            await uninterrupted(self._switch_over(rules.secondary_region(region_state, request.to)))
        )

    async def _switch_over(self, to: Region) -> RegionState:
        regions = self._regions
        stays = f"{regions.region_state.own} remains the primary"
        behind = f"{stays}, because {to.name} is not catching up"
        writer = await regions.writer()
        with suppress(VolumeError):  # the checkpoint only shortens the shutdown
            await RpcClients(self._transport).checkpoint(writer.address, _STEP_S)
        own = await self._until(regions.survey, lambda it: it.serves, stays)
        await self._until(
            partial(regions.meet, to, own.position), lambda it: it.reached and not it.problem, behind
        )
        pause = (await regions.change(rules.paused)).pause
        try:
            end = (await self._until(regions.survey, lambda it: it.paused, stays)).position
            if not end:
                raise VolumeBusy(f"{stays}, because its writer did not shut down cleanly; try again")
            await self._until(partial(regions.meet, to, end), lambda it: it.reached, behind)
            return await regions.change(
                lambda now: rules.commit_switchover(now, pause, to.name, *self._stamp())
            )
        finally:
            await regions.change(rules.resumed)

    async def promote(self, request: pb.PromoteRequest) -> pb.RegionState | None:
        regions, topology = self._regions, rules.topology_of(self._regions.region_state)
        primary = topology.primary
        may_live = regions.region_state.follows and not request.force and primary.name not in regions.silent
        if may_live and (await regions.meet(primary)).serves:
            raise InvalidRequest(
                f"the primary {primary.name} is reachable: use `sixfold regions switchover`, which loses no"
                " data, or add --force to promote anyway"
            )
        own = await self._until(
            regions.survey,
            lambda it: it.serves or topology.primary_term.is_undecided,
            "this region cannot become the primary now",
        )
        if own.mismatch and not request.force:
            raise InvalidRequest(
                f"this region has stopped replicating, because {own.mismatch}. Promote another region, restore a"
                " backup, or add --force to promote it with that table as it is"
            )
        surveyed = regions.region_state

        def rule(now: RegionState) -> RegionState:
            if now.restart_key != surveyed.restart_key:
                raise VolumeBusy("the primary has just changed: see `sixfold regions`")
            return rules.promoted(now, own, *self._stamp())

        return await self._change(rule)

    async def catch_up(self, request: pb.CatchUpRequest) -> pb.RegionState | None:
        regions, region_state = self._regions, self._regions.region_state
        if region_state.follows and region_state.topology:
            primary = region_state.topology.primary
            behind = (
                f"{region_state.own} is a secondary region, and may lack recent commits of {primary.name}"
            )
            # A request that names a position gets a fresh response.
            received = await regions.meet(primary, (await regions.survey()).position)
            if not received.serves:
                raise VolumeBusy(f"{behind}: {received.problem}")
            await self._until(partial(regions.survey, received.position), lambda it: it.reached, behind)
        return region_state_message(regions.region_state)

    async def limit_lag(self, request: pb.LimitLagRequest) -> pb.RegionState | None:
        if self._region_state(request.database).follows:
            return await self._forward(request)
        return await self._change(lambda now: rules.limited(now, request.max_lag_s))

    async def leave(self, request: pb.LeaveRequest) -> pb.RegionState | None:
        """Remove a region.

        A secondary returns its last state: if that still lists it, the primary was not told.
        """
        regions, region_state = self._regions, self._region_state(request.database)
        if not region_state.follows:
            return await self._change(lambda now: rules.without(now, request.region))
        if request.region not in ("", region_state.own):
            return await self._forward(request)
        try:
            await self._forward(pb.LeaveRequest(region=region_state.own))
        except VolumeError as error:
            events.warning("region.left_unheard", reason=str(error))
        last, topology = regions.region_state, rules.topology_of(region_state)
        # Its first secondary will correct the addresses.
        own = replace(topology.primary, name=region_state.own)
        await regions.change(lambda _: rules.new_global_database(own, topology.user, *self._stamp()))
        await self._until(
            regions.survey,
            lambda it: it.serves,
            f"{own.name} was detached, but is not accepting connections yet",
        )
        return region_state_message(last)

    async def status(self) -> pb.GlobalStatus | None:
        await self._regions.note_own_facts()
        return global_status(self._regions, await self._metadata.state(), self._clock.now())

    def _region_state(self, database: str) -> RegionState:
        """Return the region state.

        Rejects a request that another region has forwarded, unless this is its primary.
        """
        region_state = self._regions.region_state
        if database and (database != rules.topology_of(region_state).id or region_state.follows):
            raise InvalidRequest("the primary has changed: see `sixfold regions`")
        return region_state

    async def _forward(
        self, request: pb.SwitchoverRequest | pb.LimitLagRequest | pb.LeaveRequest, timeout_s: float = 5.0
    ) -> pb.RegionState | None:
        topology = rules.topology_of(self._regions.region_state)
        request.database = topology.id
        regions, primary = self._regions, topology.primary
        try:
            reply = await wait_while(
                REGIONS.ask(
                    regions.region_transport, primary.control, request, pb.RegionState, NO_DEADLINE_S
                ),
                lambda: primary.name not in regions.silent and regions.progress_of(primary.name).shuts_down,
                timeout_s,
            )
        except (PeerUnavailable, DeadlineExceeded, TimeoutError) as error:
            raise VolumeBusy(
                f"the primary {topology.primary.name} is unreachable; if it is lost, run `sixfold regions promote`"
            ) from error
        return await self._change(lambda now: rules.merge_topology(now, topology_from(reply.topology)))

    async def _change(self, rule: Callable[[RegionState], RegionState]) -> pb.RegionState | None:
        return region_state_message(await self._regions.change(rule))

    async def _until(
        self, ask: Callable[[], Awaitable[Progress]], is_done: Callable[[Progress], bool], failure: str
    ) -> Progress:
        give_up_s = self._clock.monotonic() + _STEP_S
        while not is_done(progress := await ask()):
            if progress.shuts_down:
                give_up_s = self._clock.monotonic() + _STEP_S
            elif self._clock.monotonic() > give_up_s:
                raise VolumeBusy(f"{failure}: {progress.problem or f'it is {progress.lag_s:.1f} s behind'}")
            await asyncio.sleep(SOON_S)
        return progress

    def _stamp(self) -> tuple[str, float]:
        """Return a new id and the current time."""
        return secrets.token_hex(8), self._clock.now()
