"""Plans the membership of the etcd cluster, one step at a time. Each member also runs a control plane.

etcd starts with one member, on the machine of the first control plane. Every other member joins as a learner,
catches up, and is promoted, so no step depends on a machine that has not shown that it works. A change is
made in etcd first, and then in the metadata's member list. If the leader dies in between, the next leader
sees the difference, and completes or reverts the change.

Pure.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from cluster.routing.ports import CONTROL_PORT, ETCD_PEER_PORT
from control_plane.state.models.etcd import ETCD_MEMBERS, EtcdMember, EtcdMemberRecord
from control_plane.state.models.machines import Machine
from control_plane.state.state import State


@dataclass(frozen=True, slots=True)
class AddMember:
    """The step that adds a machine to etcd as a learner."""

    machine: Machine


@dataclass(frozen=True, slots=True)
class PromoteMember:
    """The step that promotes a learner to a voting member."""

    id: int


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """The step that removes a member from etcd."""

    id: int


def peer_url(machine: Machine) -> str:
    return f"https://{machine.at(ETCD_PEER_PORT)}"


def is_due(state: State) -> bool:
    """Is it time to bootstrap etcd?"""
    return not state.etcd.members and sum(each.is_schedulable for each in state.machines) >= ETCD_MEMBERS


def bootstrapped(state: State, authority: str, key: str) -> State:
    machine = next(each for each in state.machines if each.runs_control)
    etcd_member = EtcdMemberRecord(machine.name, peer_url(machine), votes=True)
    return replace(
        state, etcd=replace(state.etcd, members=(etcd_member,), authority=authority, authority_key=key)
    )


def moved(state: State) -> State:
    """Return the state to migrate to etcd. SQLite has not recorded which writer leases were extended."""
    extended = tuple(each.id for each in state.volumes())
    return replace(state, etcd=replace(state.etcd, in_etcd=True, extended_leases=extended))


def with_etcd_member(state: State, machine: Machine, number: int) -> State:
    return _with_etcd_members(
        state, [*state.etcd.members, EtcdMemberRecord(machine.name, peer_url(machine), number)]
    )


def as_in_etcd(state: State, members: Sequence[EtcdMember]) -> State:
    """Update the stored member list from etcd's: drop removed members, and record promotions."""
    votes = {each.url: each.votes for each in members}
    return _with_etcd_members(
        state, [replace(it, votes=votes[it.url]) for it in state.etcd.members if it.url in votes]
    )


def _with_etcd_members(state: State, etcd_members: Sequence[EtcdMemberRecord]) -> State:
    voters = {each.machine for each in etcd_members if each.votes}
    machines = tuple(replace(it, runs_control=it.name in voters and not it.removed) for it in state.machines)
    changed = replace(state, machines=machines, etcd=replace(state.etcd, members=tuple(etcd_members)))
    return state if changed == state else changed


def chosen(state: State, answering: Collection[str]) -> list[Machine]:
    """Return the machines that should be etcd members: in different zones, and current members if possible.

    An unreachable member keeps its vote until an operator removes its machine.
    """
    votes = {each.machine: each.votes for each in state.etcd.members}
    eligible = [
        it for it in state.machines if it.is_schedulable and (votes.get(it.name) or it.name in answering)
    ]
    eligible.sort(
        key=lambda each: (
            not votes.get(each.name),
            each.name not in votes,
            each.name not in answering,
        )
    )
    first_of_zone = [
        it for at, it in enumerate(eligible) if all(other.az != it.az for other in eligible[:at])
    ]
    return [*first_of_zone, *(each for each in eligible if each not in first_of_zone)][:ETCD_MEMBERS]


def is_complete(state: State, answering: Collection[str]) -> bool:
    wanted = {(each.name, True) for each in chosen(state, answering)}
    return state.etcd.in_etcd and wanted == {(each.machine, each.votes) for each in state.etcd.members}


def next_step(
    state: State, members: Sequence[EtcdMember], answering: Collection[str]
) -> AddMember | PromoteMember | RemoveMember | None:
    """Return the next membership change, if any. `state` must be a result of `as_in_etcd`."""
    machine_at = {each.url: state.machine(each.machine) for each in state.etcd.members}
    wanted = chosen(state, answering)
    surplus = [each for each in members if machine_at.get(each.url) not in wanted]
    has_other_voters = sum(each.votes for each in members) > 1
    # etcd accepts no new member while a voter is down, so members that may be down are removed first.
    for each in sorted(surplus, key=lambda it: it.url in machine_at and machine_at[it.url].name in answering):
        machine = machine_at.get(each.url)
        is_well = machine is not None and machine.is_schedulable and machine.name in answering
        if not each.votes or (has_other_voters and not is_well):
            return RemoveMember(each.id)
    for each in members:
        if not each.votes:
            return PromoteMember(each.id)
    for machine in wanted:
        if machine not in machine_at.values():
            return AddMember(machine)
    return RemoveMember(surplus[0].id) if surplus and has_other_voters else None


def raft_leader_candidates(
    state: State, members: Sequence[EtcdMember], answering: Collection[str], leader: str
) -> list[int]:
    """Return the members that could lead etcd, except the one beside the control plane at `leader`."""
    eligible = [
        it
        for it in state.machines
        if it.is_schedulable and it.name in answering and it.at(CONTROL_PORT) != leader
    ]
    return [each.id for each in members if each.votes and each.url in map(peer_url, eligible)]


def with_extended(state: State, volumes: Collection[int]) -> State:
    if set(volumes) == set(state.etcd.extended_leases):
        return state
    return replace(state, etcd=replace(state.etcd, extended_leases=tuple(sorted(volumes))))
