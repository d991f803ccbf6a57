"""Exchanges the global topology with other regions, watches the local writer, and fails back."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from clients.instance import ask_writer, login_from, survey
from clients.regions import meet
from cluster.regions import (
    NEEDS_NO_LOG,
    GlobalTopology,
    Progress,
    Region,
    RegionFacts,
    RegionState,
    cluster_option,
)
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state.clusters import regions as rules
from control_plane.state.clusters.local_regions import is_headless, local_members
from control_plane.state.clusters.region_credentials import (
    engine_authority,
    keep_master_password,
    with_authority,
)
from control_plane.state.event_log import with_warning
from control_plane.state.models.core import Instance
from control_plane.state.state import State
from runtime.clock import Clock, until_tick
from runtime.logs import get_logger
from runtime.loops import ErrorLog, Signal, run_loop
from runtime.rpc.transport import Transport
from runtime.uninterrupted import uninterrupted
from volume.errors import (
    DeadlineExceeded,
    InvalidRequest,
    LsnCollected,
    NotAllowed,
    NotTrusted,
    PeerUnavailable,
    VolumeBusy,
    VolumeError,
)

events = get_logger("control.regions")

LOST: Final = "lost-"
"""The name prefix of the snapshot that keeps the data discarded in a failback. The term and
`rules.lost_snapshot_suffix` follow it."""

STEP_S: Final = 15.0
"""How long each step of a switchover may take, not counting the writer's clean shutdown."""

SOON_S: Final = 0.05
_POLL_S: Final = 1.0
_FAST_POLL_PERIOD_S: Final = 5.0
"""For this long after a change, the writer is polled more often until it serves."""

_EXCHANGE_TIMEOUT_S: Final = 3.0
_UNKNOWN: Final = Progress(problem="not heard yet")
_Answer = tuple[GlobalTopology, Progress, RegionFacts]


def _problem_with(cluster: str, region: Region, error: VolumeError) -> str:
    if isinstance(error, NotTrusted | NotAllowed):
        return f"{error} (`sixfold regions token {region.name}{cluster_option(cluster)}`)"
    return str(error) if isinstance(error, InvalidRequest) else "no answer"


class RegionController:
    """The controller of one cluster's part in a global database."""

    def __init__(
        self,
        cluster: str,
        metadata: Metadata,
        clusters: Clusters,
        transport: Transport,
        clock: Clock,
        controller_of: Callable[[str], "RegionController"],
        region_transport: Transport | None = None,
    ) -> None:
        """`controller_of` returns the controller of another cluster of this deployment."""
        self.cluster: Final = cluster
        self.region_transport: Final = region_transport or transport
        """The transport to the other regions."""
        self.region_state = RegionState()
        self.stuck = ""
        """Why the failback has failed."""
        self.silent: set[str] = set()
        """The regions that did not respond to the last request."""
        self.facts: dict[str, RegionFacts] = {}
        """By region: what it has reported last."""
        self._seen: dict[str, Progress] = {}
        self._warned: dict[str, str] = {}
        """By region: the mismatch that the event log has."""
        self._metadata = metadata
        self._clusters = clusters
        self._transport = transport
        self._clock = clock
        self._controller_of = controller_of
        self._wakeup = Signal()
        self._progress_lock = asyncio.Lock()
        self._changed_s = 0.0
        self._failback_attempts = 0

    def progress_of(self, name: str) -> Progress:
        return self._seen.get(name, _UNKNOWN)

    async def start(self, first: RegionState | None) -> None:
        """Load the state, and abort an uncommitted switchover.

        `first` is the initial state of a new secondary.
        """
        await self.change(lambda own: rules.resumed(first if first and not own.topology else own))

    async def run(self) -> None:
        """Exchange the topology and watch the writer, until cancelled."""
        while True:
            async with asyncio.TaskGroup() as group:
                others = self.region_state.others
                exchanges = [group.create_task(run_loop(partial(self.meet, it), _POLL_S)) for it in others]
                while not await self._wakeup.wait(
                    await self._reconcile() if self.region_state.topology else None
                ):
                    pass
                for each in exchanges:
                    each.cancel()

    async def change(self, rule: Callable[[RegionState], RegionState]) -> RegionState:
        """Store the next region state. It takes effect even if the caller is cancelled."""
        return await uninterrupted(self._change(rule))

    async def _change(self, rule: Callable[[RegionState], RegionState]) -> RegionState:
        def changed(state: State) -> State:
            before, is_local = state.region_state(self.cluster), local_members(state, self.cluster)
            state = rules.with_region_state(state, self.cluster, after := rule(before))
            takes_over = (
                before.follows and not after.follows and not is_local
            )  # local members share their admin
            return keep_master_password(state, self.cluster) if takes_over else state

        state = await self._metadata.change(changed)
        old, new = self.region_state, state.region_state(self.cluster)
        if new != old and (topology := new.topology):
            self.region_state, self._changed_s = new, self._clock.monotonic()
            if old.topology is None or old.topology.mark != topology.mark:
                self._seen, self._failback_attempts, self.stuck = {}, 0, ""
                events.info(
                    "region.primary",
                    cluster=self.cluster,
                    primary=topology.primary_term.primary,
                    term=topology.primary_term.term,
                )
            self._clusters.routing_table.route_to_primary(self.cluster, topology if new.follows else None)
            self._clusters.wake()
            self._wakeup.set()
        return new

    async def meet(self, region: Region, awaits: str = "") -> Progress:
        assert self.region_state.topology is not None
        try:
            received, progress, self.facts[region.name] = await self._exchange(
                region, self.region_state.topology, awaits
            )
            await self.change(lambda own: self._with_authority(rules.merge_topology(own, received), region))
        except VolumeError as error:
            progress = Progress(problem=_problem_with(self.cluster, region, error))
            self.silent.add(region.name)
        else:
            self.silent.discard(region.name)
            if received.mark != self.region_state.topology.mark:
                return _UNKNOWN
        return self._record_progress(region.name, progress)

    def _with_authority(self, own: RegionState, region: Region) -> RegionState:
        """Only a token proves who has answered, because it pins the CA of that region's control plane."""
        state = self._metadata.known
        has_token = any(each.control == region.control for each in state.region_tokens)
        if not (has_token or local_members(state, self.cluster)):
            return own
        return with_authority(state, own, region.name, self.facts[region.name].authority)

    async def _exchange(self, region: Region, topology: GlobalTopology, awaits: str) -> _Answer:
        if cluster := local_members(await self._metadata.state(), self.cluster).get(region.name):
            return await self._controller_of(cluster).answer(topology, awaits)
        return await meet(self.region_transport, region, topology, awaits, _EXCHANGE_TIMEOUT_S)

    async def answer(self, received: GlobalTopology, awaits: str) -> _Answer:
        """Answer another region's `meet`."""
        await self.change(lambda own: rules.merge_topology(own, received))
        progress = await self.survey(awaits) if awaits else self.progress_of(self.region_state.own)
        assert self.region_state.topology is not None
        return self.region_state.topology, progress, await self.note_own_facts()

    async def note_own_facts(self) -> RegionFacts:
        """Update this region's entry in `facts`, and return it."""
        state = await self._metadata.state()
        lacks_backup = not any(each.on and each.cluster == self.cluster for each in state.backups)
        self.facts[self.region_state.own] = facts = RegionFacts(
            self.cluster, lacks_backup, engine_authority(state)
        )
        return facts

    async def survey(self, awaits: str = "") -> Progress:
        """Ask this region's writer for its progress. The result is valid for the current region state."""
        async with self._progress_lock:
            try:
                database, writer = (await self._metadata.state()).database(self.cluster), await self.writer()
                progress = await survey(self._transport, writer.address, database, self._positions(), awaits)
                if await self.writer() != writer or database.region_state != self.region_state:
                    return _UNKNOWN
            except (PeerUnavailable, DeadlineExceeded):
                progress = Progress(problem="its writer does not answer")
            except VolumeError as error:
                progress = Progress(problem=str(error))
            return self._record_progress(self.region_state.own, progress)

    def _positions(self) -> dict[str, str]:
        """Return the regions' positions. A headless secondary needs the log only while it may be getting an instance."""
        state, positions = self._metadata.known, {name: each.position for name, each in self._seen.items()}
        for region, cluster in local_members(state, self.cluster).items():
            if is_headless(state, cluster) and not self._clusters.lock(cluster).locked():
                positions[region] = NEEDS_NO_LOG
        return positions

    async def until(
        self, ask: Callable[[], Awaitable[Progress]], is_done: Callable[[Progress], bool], failure: str
    ) -> Progress:
        """Poll a region's progress. Raises VolumeBusy with `failure` after STEP_S."""
        give_up_s = self._clock.monotonic() + STEP_S
        while not is_done(progress := await ask()):
            if progress.shuts_down:
                give_up_s = self._clock.monotonic() + STEP_S
            elif self._clock.monotonic() > give_up_s:
                raise VolumeBusy(f"{failure}: {progress.problem or f'it is {progress.lag_s:.1f} s behind'}")
            await asyncio.sleep(SOON_S)
        return progress

    async def until_serving(self, failure: str) -> Progress:
        """Wait until this region's writer serves. It then retains its log for all regions that need it."""
        return await self.until(self.survey, lambda it: it.serves, failure)

    def _record_progress(self, name: str, progress: Progress) -> Progress:
        before = self.progress_of(name)
        if bool(before.problem) != bool(progress.problem):
            events.info("region.state", cluster=self.cluster, region=name, state=progress.problem or "ok")
        self._seen[name] = progress._replace(complete_s=max(before.complete_s, progress.complete_s))
        return self._seen[name]

    async def writer(self) -> Instance:
        state = await self._metadata.state()
        writer = state.writer_of(self.cluster)
        for each in state.instances:
            if each.id == writer:
                return each
        lacking = "writer yet" if state.instances_of(self.cluster) else "instance"
        raise VolumeBusy(f"the cluster has no {lacking}")

    async def check_can_be_followed(self) -> str:
        """Raise InvalidRequest unless this region can get a secondary. Returns the role with which that logs in."""
        rules.check_can_be_primary(state := await self._metadata.state(), self.cluster)
        writer = await ask_writer(
            self._transport, (await self.writer()).address, state.volume(self.cluster).id
        )
        if writer.refuses_readers:
            raise InvalidRequest(f"a primary with {writer.refuses_readers} cannot have secondary regions")
        return writer.login.user

    async def checkpoint(self) -> None:
        """Give the writer some time for a checkpoint."""
        writer = await self.writer()
        with suppress(VolumeError):
            await RpcClients(self._transport).checkpoint(writer.address, STEP_S)

    def stamp(self) -> tuple[str, float]:
        """Return a new id and the current time."""
        return secrets.token_hex(8), self._clock.now()

    async def user(self) -> str:
        """Return the database role with which secondary regions log in to this one."""
        writer = await self.writer()
        seen = self._clusters.failover_of(self.cluster).instance_watch.seen.get(writer.id)
        if seen is None or seen.report is None or not seen.report.serves:
            raise VolumeBusy(f"{writer.id} is not accepting connections yet; try again")
        return login_from(seen.report.login).user

    async def _reconcile(self) -> float | None:
        """Run one round. Returns the time until the next, or None if only a change needs one."""
        own, region_state = await self.survey(), self.region_state
        assert region_state.topology is not None
        with ErrorLog("region.round_failed", VolumeError, level="info"):
            await self._warn_about_mismatches()
            if own.diverged and not self.stuck:
                await self._fail_back(region_state.topology.primary_term.term)
            elif own.serves and not region_state.follows:
                mark, user = region_state.topology.mark, await self.user()
                await self.change(lambda now: rules.served(now, mark, own.divergence, user))
                return until_tick(_POLL_S) if region_state.others else None
        is_settled = region_state.follows and not own.problem
        polls_fast = not is_settled and self._clock.monotonic() < self._changed_s + _FAST_POLL_PERIOD_S
        return SOON_S if polls_fast else until_tick(_POLL_S)

    async def _warn_about_mismatches(self) -> None:
        for name, progress in list(self._seen.items()):
            if progress.mismatch not in ("", self._warned.get(name)):
                message = f"{name} stopped replicating, because {progress.mismatch}"
                await self._metadata.change(with_warning, self.cluster, self._clock.now(), message)
            if progress.serves:
                self._warned[name] = progress.mismatch

    async def _fail_back(self, term: int) -> None:
        """Fail back: keep the volume as a snapshot, and backtrack to a time before the divergence point."""
        if (time_s := rules.failback_time_s(self.region_state, self._failback_attempts)) <= 0:
            self.stuck = "its data has diverged from the primary's"
            return
        state = await self._metadata.state()
        snapshot = f"{LOST}{term}{rules.lost_snapshot_suffix(state, self.cluster)}"
        if not state.has_volume(snapshot):
            await self._clusters.forks.fork(self.cluster, snapshot)
        # If the database was idle, the oldest retained point in time may be early enough.
        oldest = (
            () if self._failback_attempts else (await self._metadata.state()).vdl_samples(self.cluster)[:2]
        )
        for to_s in (min(time_s, self._clock.now()), *(each.time_s for each in oldest)):
            with suppress(LsnCollected):
                await self._clusters.backtrack(self.cluster, round(1e6 * to_s))
                self._failback_attempts += 1
                events.warning("region.went_back", to_s=to_s, snapshot=snapshot)
                return
        self.stuck = "its history does not reach back to the promotion"
