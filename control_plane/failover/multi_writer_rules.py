"""Decides the next step of a multi-writer cluster, from its record and its members' reports. Pure.

cluster/writer_group.py explains the terms.

    some member is online   A member without a usable volume gets a copy, a dead member stops counting, and
                            the others join one at a time.
    none is, all have left  The member with the most transactions bootstraps the generation.
    none is, but some was   The next generation starts, which makes every member leave.

An acknowledged transaction is certainly durable only at the member that acknowledged it. So the bootstrapping
member first fetches from every member that *counts*. Each step is stored before a member learns of it, and
only one engine run may bootstrap a generation.

Bootstrapping without that fetch, from the member with the most transactions, would lose commits.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cluster.writer_group import GroupBootstrap, MemberState
from control_plane.state.models.core import GroupMember, WriterGroup

COPY_PAUSE_S: Final = 600.0
"""A member that cannot join even with a new copy retries for this long before it gets another."""


@dataclass(frozen=True, slots=True)
class MemberReport:
    """A member's report in the current generation."""

    member: GroupMember
    has_volume: bool = True
    state: MemberState = MemberState.UNKNOWN
    run: str = ""
    position: str = ""
    transactions: int = 0
    sees: tuple[str, ...] = ()
    """The members that its engine lists in the group, even if they are unreachable."""
    outdated: bool = False
    """It has failed to fetch what it had missed."""
    is_dead: bool = False
    """Its engine has certainly exited."""


@dataclass(frozen=True, slots=True)
class NextGeneration:
    """The step that starts a new generation, which makes every member leave."""


@dataclass(frozen=True, slots=True)
class Copy:
    """The step that replaces a member's volume with a copy of an online member's."""

    member: str


@dataclass(frozen=True, slots=True)
class StopCounting:
    """The step that stops counting a dead member, once an online member has caught up."""

    member: str


@dataclass(frozen=True, slots=True)
class Admit:
    """The step that lets one run of a member's engine join the group."""

    member: str
    run: str


@dataclass(frozen=True, slots=True)
class Wait:
    """The decision to do nothing now."""

    members: tuple[str, ...] = ()
    """The members without which the group cannot start."""


Step = NextGeneration | GroupBootstrap | Copy | StopCounting | Admit | Wait


def next_step(group: WriterGroup, members: Sequence[MemberReport], now_s: float) -> Step:
    if any(each.state is MemberState.ONLINE for each in members):
        return _complete(members, now_s)
    counted = [each for each in members if each.member.counts]
    if group.founding is None:
        return _bootstrap(counted)
    if any(each.run == group.founding.run and each.state in _BEFORE_BOOTSTRAP for each in counted):
        return Wait()
    # An unreachable member may still be in a working group, together with other unreachable members.
    silent = tuple(each.member.id for each in counted if each.state is MemberState.UNKNOWN)
    return Wait(silent) if silent else NextGeneration()


_BEFORE_BOOTSTRAP: Final = (MemberState.WAITING, MemberState.FOUNDING)


def _bootstrap(counted: Sequence[MemberReport]) -> GroupBootstrap | Wait:
    """Choose the member with the most transactions: it needs only recent log, which the others still keep."""
    if missing := tuple(each.member.id for each in counted if each.state is not MemberState.WAITING):
        return Wait(missing)
    founder = max(counted, key=lambda each: each.transactions)
    return GroupBootstrap(founder.run, tuple((each.member.id, each.position) for each in counted))


def _complete(members: Sequence[MemberReport], now_s: float) -> Step:
    seen = {id for each in members if each.state is MemberState.ONLINE for id in each.sees}
    outside = [each for each in members if each.member.id not in seen]
    for each in outside:
        is_stuck = each.outdated and each.state is MemberState.WAITING
        if not each.has_volume or (is_stuck and abs(now_s - each.member.copied_at_s) >= COPY_PAUSE_S):
            return Copy(each.member.id)
        if each.is_dead and each.member.counts:
            return StopCounting(each.member.id)
    if any(each.state is MemberState.JOINING for each in outside):
        return Wait()  # the group admits one member at a time
    if any(each.is_dead or each.state is MemberState.WAITING for each in members if each.member.id in seen):
        # The group may have lost its majority. An admitted member would then count, although it never joined.
        return Wait()
    waiting = sorted(
        (each for each in outside if each.state is MemberState.WAITING), key=lambda it: it.outdated
    )
    return next((Admit(each.member.id, each.run) for each in waiting), Wait())
