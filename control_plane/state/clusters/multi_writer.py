"""State transitions and history queries for a multi-writer cluster. Pure.

Each member's volume has writer terms, like the volume of an ordinary cluster: one for each time that the
member had to rejoin. The terms are numbered across the whole group.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from cluster import volume_names
from cluster.regions import RegionState
from cluster.writer_group import GroupBootstrap
from cluster.writer_term import WriterTerm
from control_plane.state import rules
from control_plane.state.models.core import GroupMember, WriterGroup
from control_plane.state.state import State
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


def put_members(state: State, addresses: Mapping[str, str], now_s: float) -> State:
    """Make `main` a multi-writer cluster of these instances, or add members. Its writer keeps its volume."""
    if state.main_region_state.others:
        raise InvalidRequest(
            "a region of a global database cannot be multi-writer: run `sixfold up`, then `sixfold regions remove`"
        )
    if state.spec(MAIN_VOLUME).capacity.has_gateway:
        raise InvalidRequest(
            "a multi-writer cluster cannot have a gateway: run `sixfold up --no-gateway --min-acu 0.5` first"
        )
    if (group := state.writer_group) is None:
        past = state.writer_terms(MAIN_VOLUME) if state.has_volume(MAIN_VOLUME) else ()
        first = past[0].writer if past and past[0].writer in addresses else next(iter(addresses))
        # Instances compare a generation with the terms that they knew before.
        group = WriterGroup(
            (GroupMember(first, MAIN_VOLUME, counts=True),), now_s, 1 + (past[0].term if past else 0)
        )
    known = {each.id: each for each in group.members}
    members = (
        replace(known.get(id) or GroupMember(id, volume_names.of_member(MAIN_VOLUME, id)), address=address)
        for id, address in addresses.items()
    )
    # The deployment may have had other regions before.
    region_state = RegionState(serial=state.main_region_state.serial)
    return replace(state, main_region_state=region_state, writer_group=replace(group, members=tuple(members)))


def next_generation(state: State) -> State:
    return _changed(state, generation=group_in(state).generation + 1, founding=None)


def record_bootstrap(state: State, founding: GroupBootstrap) -> State:
    assert group_in(state).founding is None
    return _changed(state, founding=founding)


def change_member(state: State, id: str, **fields: Any) -> State:
    members = (replace(each, **fields) if each.id == id else each for each in group_in(state).members)
    return _changed(state, members=tuple(members))


def assign_volume(state: State, member: GroupMember, fork: str, reason: str, now_s: float) -> State:
    """Switch the member to the fork.

    An earlier volume is kept for the retention window, as after a backtrack.
    """
    if state.has_volume(member.volume):
        retired = volume_names.retired(member.volume, now_s)
        state = rules.replace_volume(state, member.volume, fork, retired, now_s)
    else:
        state = rules.rename(state, fork, member.volume)
    return begin_term(state, member, reason, now_s)


def backtrack_group(
    state: State, forks: Iterable[tuple[GroupMember, str]], reason: str, now_s: float
) -> State:
    """Backtrack the group: all members switch to forks of one point in time, in a new generation."""
    for member, fork in forks:
        state = assign_volume(state, member, fork, reason, now_s)
    return next_generation(_changed(state, begun_s=now_s))


def begin_term(state: State, member: GroupMember, reason: str, since_s: float) -> State:
    term = 1 + max((each.term for each in writer_terms(state)), default=0)
    return rules.add_writer_term(state, member.volume, WriterTerm(term, member.id, reason, since_s))


def writer_terms(state: State) -> list[WriterTerm]:
    """Return the writer terms of all members, newest first."""
    found = (each for member in state.members_with_volume() for each in state.writer_terms(member.volume))
    return sorted(found, key=lambda each: -each.term)


def volume_in_use(state: State, time_s: float) -> str:
    """Return the volume of a member that served clients at that time, or else of the last one that did."""

    def served_until(member: GroupMember) -> float:
        until_s = time_s
        for each in state.writer_terms(member.volume):
            if each.served_at_s is not None and each.served_at_s <= time_s:
                return until_s
            until_s = min(until_s, each.lost_at_s)
        return 0.0

    return max(
        state.members_with_volume(), key=lambda each: (served_until(each), each.volume == MAIN_VOLUME)
    ).volume


def group_in(state: State) -> WriterGroup:
    assert state.writer_group is not None
    return state.writer_group


def _changed(state: State, **fields: Any) -> State:
    return replace(state, writer_group=replace(group_in(state), **fields))
