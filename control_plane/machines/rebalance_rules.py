"""Rebalances the deployment when machines join or leave. Pure.

A zone without a machine has temporary storage nodes on the machines of other zones. They are drained when the
zone gets a machine. control_plane/volumes/repair_rules.py moves their segments, and control_plane/clusters/rebalance_controller.py moves instances.
"""

from collections.abc import Collection
from dataclasses import replace

from control_plane.machines import placement_rules
from control_plane.state.clusters.cluster_specs import change_instance
from control_plane.state.models.core import Instance, segments_by_node
from control_plane.state.rules import put_endpoints
from control_plane.state.state import State
from volume.ids import ZONE_NAMES
from volume.quorum import copies_per_zone


def rebalance(state: State, gone: Collection[str] = ()) -> State:
    """Take every step that needs only the metadata. `gone` lists the long-unreachable machines."""
    for az in ZONE_NAMES:
        while sum(
            it.az == az and not placement_rules.is_misplaced(state, it) for it in state.nodes
        ) < copies_per_zone(state.copies):
            state = placement_rules.with_node(state, az)
    return _with_advertised_host(_without_empty_machines(_drain_misplaced(state)), gone)


def _drain_misplaced(state: State) -> State:
    """Drain misplaced nodes, and remove those that are empty."""
    if not (misplaced := {each.id for each in state.nodes if placement_rules.is_misplaced(state, each)}):
        return state
    held = segments_by_node(state.volumes())
    nodes = (replace(each, draining=True) if each.id in misplaced else each for each in state.nodes)
    return replace(state, nodes=tuple(each for each in nodes if held[each.id] or each.id not in misplaced))


def _without_empty_machines(state: State) -> State:
    used = {each.machine for each in state.nodes} | {each.machine for each in state.instances}
    machines = (
        replace(each, removed=True)
        if each.leaving and each.name not in used and not each.runs_control
        else each
        for each in state.machines
    )
    return replace(state, machines=tuple(machines))


def _with_advertised_host(state: State, gone: Collection[str]) -> State:
    advertised = placement_rules.advertised_machine(state, gone)
    rows = [
        replace(each, address=advertised.at_port(placement_rules.port_of(each.address)))
        for each in state.endpoints
    ]
    return put_endpoints(state, rows)


def instances_to_move(state: State) -> list[Instance]:
    return [
        each for each in state.instances if placement_rules.is_misplaced(state, each) and not each.leaving
    ]


def move_instance(state: State, id: str, reporting: Collection[str]) -> State:
    """Place a stopped instance on another machine. It keeps its name, and its zone if that has a machine.

    A multi-writer member always keeps its zone, so that it returns when the zone gets a machine again.
    """
    instance = state.instance(id)
    machine = placement_rules.machine_for(state, instance, reporting)
    moved = placement_rules.instance_on(state, instance, machine)
    state = replace(state, overrides=tuple(each for each in state.overrides if each.process != id))
    az = instance.az if state.is_multi_writer(instance.cluster) else machine.az
    return change_instance(state, id, az=az, address=moved.address, sql=moved.sql, machine=machine.name)
