"""The role of a member of a multi-writer cluster (cluster/writer_group.py).

A member owns its volume as any writer does. But each run of its engine starts read-only, and waits for an
assignment to bootstrap the group or to join it. If the run drops out of the group, the engine is killed and
restarted.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from cluster.assignment import Assignment
from cluster.instance_state import SERVING, DescribedState, InstanceState
from cluster.writer_group import MemberState, majority_of
from db_instance.engines.engine import Engine, EngineError, GroupView, MemberEngine
from db_instance.roles.role import InstanceContext, events
from db_instance.roles.writer import Writer
from db_instance.served_files import ServedFiles
from runtime.clock import until_tick
from runtime.loops import Signal
from volume.errors import VolumeBusy

_POLL_S: Final = 1.0
_FAST_POLL_S: Final = 0.05
"""How often a member that does not serve yet polls its engine for the group's state."""

_ANSWER_S: Final = 3.0

_STOPPED_S: Final = 30.0
"""How long a member refuses writes for a backtrack. If it still has its volume then, the backtrack has failed."""

_OUTSIDE: Final = GroupView(MemberState.UNKNOWN)
_PHASES: Final = {
    MemberState.UNKNOWN: "the engine does not answer",
    MemberState.WAITING: "waiting for the other writers",
    MemberState.FOUNDING: "fetching the last commits of the other writers",
    MemberState.JOINING: "joining the other writers",
    MemberState.ONLINE: "waiting for a majority of the writers",
    MemberState.CUT_OFF: "cut off from the other writers",
}


class MemberWriter(Writer):
    """A writer that serves clients only while it is online in the replication group and reaches a majority."""

    def __init__(self, context: InstanceContext, assignment: Assignment) -> None:
        assert assignment.group is not None
        self.assignment = assignment.group
        self.view = _OUTSIDE
        self.run_id = ""
        self.position = "", 0
        """The volume's transactions and their number, as of the start of this run."""
        self.outdated = False
        """True if, in this generation, the last run could not fetch the transactions that the volume has missed."""
        self.left_because = ""
        self._member: MemberEngine | None = None
        self._has_entered = False
        self._writes_from_s = 0.0
        self._setting_writes = asyncio.Lock()
        self._assigned = Signal()
        super().__init__(context, assignment)
        self.volume_name = assignment.group.volume

    def accept(self, assignment: Assignment) -> bool:
        if not super().accept(assignment) or assignment.group is None:
            return False
        is_next = assignment.group.generation != self.assignment.generation
        if (is_next and self._has_entered) or assignment.group.membership != self.assignment.membership:
            self._left = True
            return False
        self.outdated &= not is_next
        self.assignment = assignment.group
        if self._member is not None:
            self._member.peers = assignment.group.peers
        self._assigned.set()
        if is_next:
            self.context.on_change()
        return True

    def new_engine(self, served: ServedFiles, addresses: Iterable[str]) -> Engine:
        """Create a run of the engine that does not listen on the cluster endpoint. A relay to all members listens there."""
        context, config = self.context, self.context.config
        if context.kind.new_member is None:
            raise EngineError(f"{context.kind.name} has only one writer")
        env, membership = self.engine_environment(served, [config.sql]), (self.assignment, config.id)
        self._has_entered = False
        self.engine = self._member = context.kind.new_member(
            env, self.installation.programs, config.settings, context.clock, *membership
        )
        return self.engine

    async def catch_up(self, *, stops_writes: bool = False) -> None:
        """Return once this volume has every transaction that any member has acknowledged so far.

        `stops_writes` first makes this member refuse new ones. Raises VolumeBusy or EngineError.
        """
        if self._member is None or self.view.state is not MemberState.ONLINE:
            raise VolumeBusy(f"{self.context.config.id} is not among the writers now")
        if stops_writes:
            self._writes_from_s = self.context.clock.monotonic() + _STOPPED_S
            async with self._setting_writes:
                await self._member.allow_writes(False)
        await self._member.catch_up()

    async def run_while_ready(self, engine: Engine) -> None:
        assert self._member is engine
        try:
            await self._bootstrap_or_join(self._member)
            await self._monitor_group(self._member)
        except EngineError as error:
            self.left_because = str(error)
            events.warning("member.left", reason=str(error))
            engine.kill()
        finally:
            if engine.ended.done():
                self.left_because = f"its engine exited with status {engine.ended.result().status}"
            self.view, self.run_id = _OUTSIDE, ""
            self.phase = InstanceState.RESTARTING.with_text("leaving the other writers")

    async def _bootstrap_or_join(self, engine: MemberEngine) -> None:
        self.position = await engine.position()
        self.run_id = f"{self.context.rng.getrandbits(64):016x}"
        self._publish(GroupView(MemberState.WAITING))
        while self.run_id not in (
            self.assignment.joins,
            self.assignment.founding and self.assignment.founding.run,
        ):
            await self._assigned.wait()
        self._has_entered = True
        if (founding := self.assignment.founding) and founding.run == self.run_id:
            self._publish(GroupView(MemberState.FOUNDING))
            await engine.bootstrap(dict(founding.positions))
        else:
            self._publish(GroupView(MemberState.JOINING))
            await engine.join()

    async def _monitor_group(self, engine: MemberEngine) -> None:
        """Monitor the membership. Raises EngineError once the engine has left the group."""
        while True:
            view = self.view._replace(state=MemberState.UNKNOWN)
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_ANSWER_S):
                        view = await self._poll_group(engine)
            except EngineError:
                self.outdated = self.view.state is MemberState.JOINING and not engine.ended.done()
                raise
            if self.view.state is not MemberState.FOUNDING or view.state is not MemberState.JOINING:
                self._publish(view)
            await self.context.clock.sleep(until_tick(_POLL_S) if self.serves else _FAST_POLL_S)

    async def _poll_group(self, engine: MemberEngine) -> GroupView:
        view = await engine.view()
        if view.state is MemberState.ONLINE:
            if self.view.state is MemberState.UNKNOWN:
                await engine.catch_up()  # a frozen engine learns of its expulsion only seconds later
            async with self._setting_writes:
                is_stopped = self.context.clock.monotonic() < self._writes_from_s
                await engine.allow_writes(self._has_majority(view) and not (view.mismatch or is_stopped))
        return view

    def _has_majority(self, view: GroupView) -> bool:
        """Check for a majority of all configured members. The engine itself counts only those that are in the group now."""
        return view.state is MemberState.ONLINE and view.reachable >= majority_of(len(self.assignment.peers))

    def _phase_in(self, view: GroupView) -> DescribedState:
        if not self._has_majority(view):
            return InstanceState.WAITING.with_text(_PHASES[view.state])
        if not view.mismatch:
            return SERVING
        # The member stays in the group, because the others may need it for their majority.
        first = self.assignment.peers[0].id
        return InstanceState.MISMATCH.with_text(
            f"stopped serving, because a schema change had another result than on {first}:"
            f" {view.mismatch}. Replace that table with a copy on {first}"
        )

    def _publish(self, view: GroupView) -> None:
        before, served, self.view = self.view, self.serves, view
        self.phase = self._phase_in(view)
        self.outdated &= view.state is not MemberState.ONLINE
        if served and not self.serves:
            self.left_because = self.phase.text
        if (view.state, view.sees) != (before.state, before.sees):
            events.info(
                "member.state",
                state=view.state,
                sees=" ".join(view.sees),
                generation=self.assignment.generation,
            )
            self.context.on_change()
