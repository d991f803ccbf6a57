"""Reconciles a multi-writer cluster. Its controller replaces the failover controller.

One loop sends the members their assignments, and tells the endpoints which members serve clients. The other
loop executes the steps of multi_writer_rules.py, which may take seconds.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial
from typing import Final

from cluster import volume_names
from cluster.assignment import Assignment
from cluster.routing.endpoint import Target
from cluster.writer_group import GroupAssignment, GroupBootstrap, MemberState, Peer, majority_of
from cluster.writer_term import WriterTerm
from control_plane.failover.instance_health import InstanceHealth
from control_plane.failover.multi_writer_rules import (
    Admit,
    Copy,
    MemberReport,
    NextGeneration,
    StopCounting,
    Wait,
    next_step,
)
from control_plane.failover.rules import Candidate, Liveness
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.probes.instance_watch import InstanceWatch
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.routing.routing_table import RoutingTable
from control_plane.state import rules
from control_plane.state.clusters import multi_writer
from control_plane.state.clusters.aurora import assignment_for
from control_plane.state.clusters.cluster_specs import assignment_of
from control_plane.state.models.core import GroupMember, Instance
from control_plane.state.state import State
from control_plane.state.volumes.fork_points import Bound, RestorePoint
from control_plane.state.volumes.ways_back import Departure, record_departure
from control_plane.volumes.forks import Forks, format_restore_point
from runtime.clock import Clock, until_tick
from runtime.logs import get_logger
from runtime.loops import ErrorLog, Signal, run_loop
from volume.errors import VolumeBusy, VolumeError

events = get_logger("control.writers")

_CATCH_UP_S: Final = 10.0


class MultiWriterController:
    """The controller of a multi-writer cluster."""

    def __init__(
        self,
        rpc_clients: RpcClients,
        metadata: Metadata,
        node_poller: NodePoller,
        machines: MachineRegistry,
        clock: Clock,
        routing_table: RoutingTable,
        cluster: str,
        forks: Forks,
    ) -> None:
        self._cluster = cluster
        self.trouble = ""
        """Why no member serves clients, while nothing can be done about it."""
        self.absent: dict[str, WriterTerm] = {}
        """By volume: the pending writer term of a member that does not serve clients."""
        self._metadata = metadata
        self._machines = machines
        self._clock = clock
        self._routing_table = routing_table
        self._forks = forks
        self._rpc_clients = rpc_clients
        self._joins: dict[int, str] = {}
        """The engine run that may join, keyed by the only generation for which that holds."""
        self._assignments_due, self._reconcile_due = Signal(), Signal()
        self._lock = asyncio.Lock()
        self._instance_watch = InstanceWatch(rpc_clients, node_poller, clock, self.wake)
        self._instance_health = InstanceHealth(self._instance_watch, machines, clock)

    async def run(self) -> None:
        """Run both loops until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._run_loop(self._send_assignments, self._assignments_due))
                tasks.create_task(self._run_loop(self._reconcile_group, self._reconcile_due))
        finally:
            await self._instance_watch.close()

    def wake(self) -> None:
        self._assignments_due.set()
        self._reconcile_due.set()

    async def backtrack(
        self, bound: Bound, leaving: AbstractAsyncContextManager[Departure]
    ) -> tuple[RestorePoint, WriterTerm]:
        """Backtrack all members, like `Clusters.backtrack`. The term is that of the last member to rejoin."""
        async with self._lock:
            state = await self._metadata.state()
            if unavailable := [
                each.member.id for each in self._member_reports(state) if each.state is MemberState.UNKNOWN
            ]:
                raise VolumeBusy(
                    f"cannot backtrack: all writers must be available, but {unavailable[0]} is not; {self._start_hint(state, unavailable[0])}"
                )
            forks = [(each, volume_names.creating(each.volume)) for each in state.members_with_volume()]
            try:
                restore_point = await self._forks.fork(self._cluster, forks[0][1], bound)
                for _, fork in forks[1:]:
                    await self._forks.fork(forks[0][1], fork)
                reason = f"backtrack to {format_restore_point(restore_point)}"
                await self._stop_writes(state)
                async with leaving as departure:
                    state = await self._change(
                        lambda now: multi_writer.backtrack_group(
                            record_departure(now, departure), forks, reason, departure.until_s
                        )
                    )
            finally:
                await self._delete_unused([fork for _, fork in reversed(forks)])
        return restore_point, multi_writer.writer_terms(state)[0]

    async def _stop_writes(self, state: State) -> None:
        """Make the members that serve refuse writes, and apply each other's. Then each has every acknowledged commit."""
        serving = [
            (state.instance(each.id).address, state.volume(each.volume).id)
            for each in state.members_with_volume()
            if (report := self._instance_health.report_of(each.id)) and report.serves
        ]
        for stops_writes in (True, False):
            await asyncio.gather(
                *(
                    self._rpc_clients.catch_up(*each, _CATCH_UP_S, stops_writes=stops_writes)
                    for each in serving
                )
            )

    async def _run_loop(self, reconcile: Callable[[], Awaitable[None]], wake: Signal) -> None:
        async def step() -> None:
            if not self._machines.is_stopping and (await self._metadata.state()).members_with_volume():
                self._instance_health.refresh()
                await reconcile()

        errors = ErrorLog("writers.round_failed", VolumeError, OSError)
        await run_loop(step, lambda: until_tick(self._instance_watch.wait_s), wake=wake, errors=errors)

    async def _send_assignments(self) -> None:
        for member in (await self._metadata.state()).members_with_volume():
            await self._note_service(member)
        state = await self._metadata.state()
        instances = {each.id: each for each in state.instances}
        members_with_volume = {instances[each.id]: each for each in state.members_with_volume()}
        self._instance_watch.assign_each(
            {it: self._assignment_of(state, it, member) for it, member in members_with_volume.items()}
        )
        members = [instances[each.id] for each in multi_writer.group_in(state).members]
        self._routing_table.update(self._cluster, self._targets(members))

    def _targets(self, members: list[Instance]) -> list[Target]:
        """Every member counts as a writer, unless the others have expelled it. The relays then disconnect its clients."""
        reports = (self._instance_health.report_of(each.id) for each in members)
        seen = {id for each in reports if each and each.serves for id in each.member.sees}
        targets = self._instance_health.targets(members, "")
        return [replace(each, writes=not seen or each.id in seen) for each in targets]

    def _assignment_of(self, state: State, instance: Instance, member: GroupMember) -> Assignment:
        group, sql = multi_writer.group_in(state), {each.id: each.sql for each in state.instances}
        peers = tuple(
            Peer(it.id, sql[it.id], sql[it.id] if state.machines else it.address) for it in group.members
        )
        joins = self._joins.get(group.generation, "")
        of_group = GroupAssignment(
            str(group.begun_s), group.generation, member.volume, peers, group.founding, joins
        )
        assignment = assignment_of(state, self._cluster, instance, group.generation)
        assignment = assignment_for(state, self._cluster, instance.id, assignment)
        # No other instance opens this member's volume, but its process on a lost machine may still run.
        alone = not state.machines
        return replace(assignment, alone=alone, database=state.database(member.volume), group=of_group)

    async def _note_service(self, member: GroupMember) -> None:
        """Record when the member starts and stops serving clients."""
        state, now_s = await self._metadata.state(), self._clock.now()
        history, seen = state.writer_terms(member.volume), self._candidate(state, member)
        serves = self._instance_health.writes(member.id, multi_writer.group_in(state).generation)
        if not history or history[0].writer != member.id:
            await self._change(
                partial(multi_writer.begin_term, member=member, reason="the first writer", since_s=now_s)
            )
        elif history[0].served_at_s is None and serves:
            await self._metadata.change(rules.record_served, member.volume, history[0].term, now_s)
            events.info("writer.serves", writer=member.id, after_s=round(now_s - history[0].lost_at_s, 2))
        elif history[0].served_at_s is not None and not serves and seen.liveness is not Liveness.UNKNOWN:
            report = self._instance_health.report_of(member.id)
            why = f"{member.id}: {(report.member.left_because or 'it has started again') if report else seen.why}"
            await self._change(
                partial(multi_writer.begin_term, member=member, reason=why, since_s=now_s - seen.lost_s)
            )
            events.warning("writer.left", writer=member.id, reason=why)
        newest = (await self._metadata.state()).writer_terms(member.volume)[0]
        self.absent.pop(member.volume, None)
        if newest.served_at_s is None:
            self.absent[member.volume] = newest

    async def _reconcile_group(self) -> None:
        async with self._lock:
            state = await self._metadata.state()
            group, reports = multi_writer.group_in(state), self._member_reports(state)
            step = next_step(group, reports, self._clock.now())
            self.trouble = self._problem(state, step.members if isinstance(step, Wait) else ())
            match step:
                case NextGeneration():
                    await self._change(multi_writer.next_generation)
                    events.info("writers.gather", generation=group.generation + 1)
                case GroupBootstrap(run):
                    await self._change(partial(multi_writer.record_bootstrap, founding=step))
                    founder = next(each.member.id for each in reports if each.run == run)
                    events.info("writers.founding", generation=group.generation, founder=founder)
                case Copy(id):
                    await self._copy(state, next(each for each in group.members if each.id == id))
                case StopCounting(id):
                    await self._forks.caught_up_volume()
                    await self._change(partial(multi_writer.change_member, id=id, counts=False))
                    events.info("writer.excused", writer=id)
                case Admit(id, run) if run != self._joins.get(group.generation):
                    await self._change(partial(multi_writer.change_member, id=id, counts=True))
                    self._joins = {group.generation: run}

    async def _copy(self, state: State, member: GroupMember) -> None:
        is_new, fork = not state.has_volume(member.volume), volume_names.creating(member.volume)
        reason = "a new writer" if is_new else f"{member.id}: it could not catch up, and began as a copy"

        def adopt(now: State) -> State:
            now = multi_writer.assign_volume(now, member, fork, reason, self._clock.now())
            return (
                now if is_new else multi_writer.change_member(now, member.id, copied_at_s=self._clock.now())
            )

        try:
            await self._forks.fork(self._cluster, fork)
            await self._change(adopt)
        finally:
            await self._delete_unused([fork])
        events.info("writer.copied", writer=member.id)

    async def _delete_unused(self, forks: list[str]) -> None:
        for fork in forks:
            if (await self._metadata.state()).has_volume(fork):
                await self._metadata.change(rules.delete_volume, fork)

    async def _change(self, rule: Callable[[State], State]) -> State:
        state = await self._metadata.change(rule)
        self.wake()
        return state

    def _member_reports(self, state: State) -> list[MemberReport]:
        return [self._member_report(state, each) for each in multi_writer.group_in(state).members]

    def _member_report(self, state: State, member: GroupMember) -> MemberReport:
        if (report := self._instance_health.report_of(member.id)) is None:
            is_lost = self._candidate(state, member).liveness is Liveness.LOST
            is_dead = is_lost and not self._machines.may_engine_be_alive(member.id)
            return MemberReport(member, state.has_volume(member.volume), is_dead=is_dead)
        own, generation = report.member, multi_writer.group_in(state).generation
        if own.generation != generation or own.volume != state.volume(member.volume).id:
            return MemberReport(member)
        member_state, sees = MemberState(own.state), tuple(own.sees)
        return MemberReport(
            member, True, member_state, own.run, own.position, own.transactions, sees, own.outdated
        )

    def _candidate(self, state: State, member: GroupMember) -> Candidate:
        return self._instance_health.candidates([each for each in state.instances if each.id == member.id])[0]

    def _problem(self, state: State, awaited: tuple[str, ...]) -> str:
        members = multi_writer.group_in(state).members
        lost = [
            each.id
            for each in members
            if self._candidate(state, each).liveness in (Liveness.LOST, Liveness.SILENT)
        ]
        if needed := [id for id in lost if id in awaited]:
            return (
                f"the writers are waiting for {' and '.join(needed)}, which may have the latest"
                f" commits; {self._start_hint(state, needed[0])}"
            )
        if len(members) - len(lost) < (majority := majority_of(len(members))):
            return f"{majority} of {len(members)} writers are needed; {self._start_hint(state, lost[0])}"
        return ""

    def _start_hint(self, state: State, id: str) -> str:
        if not state.machines or (machine := state.instance(id).machine) in self._machines.heard():
            return f"start {id} with `sixfold faults restart {id}`"
        return f"run `sixfold up` on {machine}, or move {id} with `sixfold machines remove {machine} --lost`"
