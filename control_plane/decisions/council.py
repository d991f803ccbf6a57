"""Decides which machines run etcd and a control plane, one step at a time.

etcd begins with one member, beside the first control plane. Every other member joins without a vote, catches up, and is
promoted. So no step needs a machine that has not shown that it works. A change is made in etcd first, then in the seats.
If the leader dies in between, the next one sees the difference, and finishes or undoes the change.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from control_plane.decisions.council_model import ETCD_PEER_PORT, SEATS, Seat
from control_plane.decisions.machine_model import CONTROL_PORT, Machine
from control_plane.decisions.state import State


@dataclass(frozen=True, slots=True)
class EtcdMember:
    id: int
    url: str
    votes: bool
    has_started: bool = True


@dataclass(frozen=True, slots=True)
class AddMember:
    machine: Machine


@dataclass(frozen=True, slots=True)
class PromoteMember:
    id: int


@dataclass(frozen=True, slots=True)
class RemoveMember:
    id: int


def peer_url(machine: Machine) -> str:
    return f"https://{machine.at(ETCD_PEER_PORT)}"


def is_due(state: State) -> bool:
    """Should etcd begin?"""
    return not state.council.seats and sum(each.stays for each in state.machines) >= SEATS


def founded(state: State, authority: str, key: str) -> State:
    machine = next(each for each in state.machines if each.runs_control)
    seat = Seat(machine.name, peer_url(machine), votes=True)
    return replace(
        state, council=replace(state.council, seats=(seat,), authority=authority, authority_key=key)
    )


def moved(state: State) -> State:
    """The state as etcd gets it. SQLite has not noted which leases were prolonged."""
    prolonged = tuple(each.id for each in state.volumes())
    return replace(state, council=replace(state.council, in_etcd=True, prolonged=prolonged))


def with_seat(state: State, machine: Machine, number: int) -> State:
    return _with_seats(state, [*state.council.seats, Seat(machine.name, peer_url(machine), number)])


def as_in_etcd(state: State, members: Sequence[EtcdMember]) -> State:
    """Drop the seats whose members are gone, and note the promotions."""
    votes = {each.url: each.votes for each in members}
    return _with_seats(
        state, [replace(it, votes=votes[it.url]) for it in state.council.seats if it.url in votes]
    )


def _with_seats(state: State, seats: Sequence[Seat]) -> State:
    voters = {each.machine for each in seats if each.votes}
    machines = tuple(replace(it, runs_control=it.name in voters and not it.removed) for it in state.machines)
    changed = replace(state, machines=machines, council=replace(state.council, seats=tuple(seats)))
    return state if changed == state else changed


def chosen(state: State, answering: Collection[str]) -> list[Machine]:
    """The machines that should have a seat: in different zones, and those that have one already if possible.

    A member that is silent keeps its vote until an operator removes its machine.
    """
    seated = {each.machine: each.votes for each in state.council.seats}
    able = [it for it in state.machines if it.stays and (seated.get(it.name) or it.name in answering)]
    able.sort(
        key=lambda each: (not seated.get(each.name), each.name not in seated, each.name not in answering)
    )
    first_of_zone = [it for at, it in enumerate(able) if all(other.az != it.az for other in able[:at])]
    return [*first_of_zone, *(each for each in able if each not in first_of_zone)][:SEATS]


def is_complete(state: State, answering: Collection[str]) -> bool:
    wanted = {(each.name, True) for each in chosen(state, answering)}
    return state.council.in_etcd and wanted == {(each.machine, each.votes) for each in state.council.seats}


def next_step(
    state: State, members: Sequence[EtcdMember], answering: Collection[str]
) -> AddMember | PromoteMember | RemoveMember | None:
    """`state` is `as_in_etcd`."""
    machine_at = {each.url: state.machine(each.machine) for each in state.council.seats}
    wanted = chosen(state, answering)
    surplus = [each for each in members if machine_at.get(each.url) not in wanted]
    has_other_voters = sum(each.votes for each in members) > 1
    # etcd takes no new member while a voter is down, so those that may be down go first.
    for each in sorted(surplus, key=lambda it: it.url in machine_at and machine_at[it.url].name in answering):
        machine = machine_at.get(each.url)
        is_well = machine is not None and machine.stays and machine.name in answering
        if not each.votes or (has_other_voters and not is_well):
            return RemoveMember(each.id)
    for each in members:
        if not each.votes:
            return PromoteMember(each.id)
    for machine in wanted:
        if machine not in machine_at.values():
            return AddMember(machine)
    return RemoveMember(surplus[0].id) if surplus and has_other_voters else None


def heirs(state: State, members: Sequence[EtcdMember], answering: Collection[str], leader: str) -> list[int]:
    """The members that could lead etcd, besides that on the machine of the control plane at the address `leader`."""
    able = [
        it for it in state.machines if it.stays and it.name in answering and it.at(CONTROL_PORT) != leader
    ]
    return [each.id for each in members if each.votes and each.url in map(peer_url, able)]


def with_prolonged(state: State, volumes: Collection[int]) -> State:
    if set(volumes) == set(state.council.prolonged):
        return state
    return replace(state, council=replace(state.council, prolonged=tuple(sorted(volumes))))
