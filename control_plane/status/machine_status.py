"""The machines' part of `status`: the progress of moves, and the impact of losing each machine. Pure."""

from collections import Counter
from collections.abc import Collection, Mapping

from cluster.routing.ports import CONTROL_PORT
from cluster.states import LossCost, MachineState
from control_plane.machines import rotation_rules
from control_plane.machines.placement_rules import advertised_machine, port_of
from control_plane.machines.rebalance_rules import instances_to_move
from control_plane.probes.health import answers
from control_plane.probes.reports import AgedReport
from control_plane.state.models.core import Group, Members, NodeId, PlacedVolume, segments_by_node
from control_plane.state.models.machines import Machine
from control_plane.state.models.node_reports import NodeReport
from control_plane.state.state import State
from control_plane.state.volumes.irregular_groups import segment_report, similar_groups
from proto import status_pb2 as pb
from volume.quorum import READ_QUORUM, SLOTS, WRITE_QUORUM
from volume.quorum_set import count_votes


def add_machines(
    status: pb.ClusterStatus,
    state: State,
    reporting: Collection[str],
    reports: Mapping[NodeId, AgedReport[NodeReport]],
) -> None:
    """Add the machines and the allowed networks. `reporting` names the machines that are reporting."""
    status.allowed_networks.extend(state.spec(status.volume.name).allowed_networks)
    held, to_move = segments_by_node(state.volumes()), _segments_to_move(state)
    copies = _copies_without(state, reports)
    instances = Counter(each.machine for each in instances_to_move(state))
    for machine in state.machines:
        nodes = [each for each in state.nodes if each.machine == machine.name]
        if machine.removed and not nodes:
            continue
        status.machines.add(
            name=machine.name,
            az=machine.az,
            host=machine.host,
            state=_state_of(machine, reporting),
            version=machine.version or None,
            runs_control=machine.runs_control,
            stands_in_for=sorted({each.az for each in nodes} - {machine.az}),
            segments=sum(held[each.id] for each in nodes),
            segments_to_move=to_move[machine.name],
            instances_to_move=instances[machine.name],
            copies_without=copies[machine.name][0],
            loss_costs=_cost(copies[machine.name][1], _control_survives(state, machine, reporting)),
        )
    where: dict[str, str] = {each.id: each.machine for each in state.nodes}
    where |= {each.id: each.machine for each in state.instances}
    for process in status.processes:
        if name := where.get(process.id) or process.id.partition("@")[2]:
            process.machine = name
    if status.endpoint:
        silent = {each.name for each in state.machines} - set(reporting)
        status.endpoint = advertised_machine(state, silent).at_port(port_of(status.endpoint))


def add_metadata(status: pb.ClusterStatus, state: State, leader: str) -> None:
    """Add the metadata store to the status. `leader` is the address of this control plane."""
    machines, reported = state.present_machines(), status.metadata
    reported.store = "etcd" if state.etcd.in_etcd else "sqlite"
    reported.leader = next((each.name for each in machines if each.at(CONTROL_PORT) == leader), "")
    reported.members.extend(each.name for each in machines if each.runs_control)
    reported.joining.extend(each.machine for each in state.etcd.members if not each.votes)


def add_rotation(status: pb.ClusterStatus, state: State, reporting: Mapping[str, str]) -> None:
    """Add the progress of a rotation. `reporting` has what each reporting machine waits for."""
    if state.rotation is None:
        return
    found, pending = status.rotation, rotation_rules.pending(state)
    found.step, found.prepared = state.rotation.step, state.rotation.pauses and not pending
    found.pending.extend(pending)
    found.waits_for.extend(rotation_rules.obstacles(state, reporting))
    for name in rotation_rules.in_turn(state, reporting):
        if reporting.get(name):
            found.waits_for.append(f"{name} waits for {reporting[name]}")


def _state_of(machine: Machine, reporting: Collection[str]) -> MachineState:
    if machine.removed:
        return MachineState.LOST
    if not machine.arrived:
        return MachineState.JOINING
    if machine.name not in reporting:
        return MachineState.SILENT
    return MachineState.LEAVING if machine.leaving else MachineState.RUNNING


def _segments_to_move(state: State) -> Counter[str]:
    """Count by machine the segments of draining nodes, and second copies in a zone with another machine."""
    nodes, found = {each.id: each for each in state.nodes}, Counter[str]()
    in_zone = Counter(each.az for each in state.machines if each.is_schedulable)
    for volume in state.volumes():
        for groups in volume.placement.by_members:
            holders = [nodes[each.node] for each in groups[0].voters]
            staying = Counter((each.machine, each.az) for each in holders if not each.draining)
            crowded = [machine for (machine, az), copies in staying.items() if copies > 1 and in_zone[az] > 1]
            for machine in crowded + [each.machine for each in holders if each.draining]:
                found[machine] += len(groups)
    return found


def _copies_without(
    state: State, reports: Mapping[NodeId, AgedReport[NodeReport]]
) -> dict[str, tuple[int, int]]:
    """Return, for each machine, the fewest healthy copies and votes that any group has on the other machines."""
    answering = {node: seen.report for node, seen in reports.items() if answers(seen.ago_s)}
    machine_of = {each.id: each.machine for each in state.nodes}

    def healthy(volume: PlacedVolume, group: Group) -> frozenset[NodeId]:
        found = {it.node: segment_report(answering, volume.id, group.id, it.node) for it in group.voters}
        return frozenset(node for node, report in found.items() if report and report.state.serves)

    spreads = {
        (groups[0].voters, healthy(volume, groups[0]))
        for volume in state.volumes()
        for groups in similar_groups(volume, answering)
        if groups[0].created_count == SLOTS or volume.epoch
    }

    def left(voters: Members, nodes: frozenset[NodeId], machine: str) -> tuple[int, int]:
        others = {node for node in nodes if machine_of[node] != machine}
        return len(others), count_votes(voters, lambda it: it.node in others)

    return {
        machine.name: min(
            (left(*each, machine.name) for each in spreads), key=lambda it: it[::-1], default=(0, 0)
        )
        for machine in state.machines
    }


def _control_survives(state: State, lost: Machine, reporting: Collection[str]) -> bool:
    """Would a majority of the control planes' machines remain?"""
    members = [each for each in state.present_machines() if each.runs_control]
    remaining = sum(it != lost and it.name in reporting for it in members)
    return lost not in members or 2 * remaining > len(members)


def _cost(votes: int, control_survives: bool) -> LossCost:
    if votes < WRITE_QUORUM:
        return LossCost.DATA if votes < READ_QUORUM else LossCost.COMMITS
    return LossCost.NOTHING if control_survives else LossCost.CONTROL
