"""Builds the metadata of deployments with one or more machines."""

from dataclasses import replace

from cluster.routing.endpoint import Endpoint
from control_plane.config import instance_of
from control_plane.machines import join_rules
from control_plane.machines.loopback import endpoints_at
from control_plane.routing.custom_endpoints import put_custom
from control_plane.state import rules
from control_plane.state.models.core import Node, segments_by_node
from control_plane.state.models.machines import Machine, SharedSettings
from control_plane.state.state import State
from control_plane.volumes.placement_rules import place
from launcher.local_instances import next_instance
from sixfold.local.layout import cluster_spec, with_readers


def on_loopback(readers):
    """Return a loopback deployment with a clone and two custom endpoints."""
    spec = with_readers(cluster_spec(), readers)
    spec = spec.with_process(next_instance(spec, "az3", cluster="copy"))
    nodes = [Node(each.id, each.az, each.address) for each in spec.of_role("storage")]
    state = rules.put_nodes(State(), nodes, [instance_of(each) for each in spec.instances])
    for name in ("main", "copy"):
        state = rules.put_endpoints(state, endpoints_at(spec.endpoint_of(name), name))
        state = put_custom(rules.create_volume(state, name, 1 << 20), Endpoint("own", "", cluster=name))
    return with_groups(state, 4)


def with_groups(state, count):
    for _ in range(count):
        members = place(state.nodes, segments_by_node(state.volumes()), {each.id for each in state.nodes})
        made = [replace(each, created=True) for each in members]
        state = rules.add_group(state, "main", len(state.volume("main").groups), made)
    return state


def first(readers=0):
    machine = Machine("m1", "az1", "10.0.0.1", 5440, runs_control=True)
    return join_rules.found(on_loopback(readers), machine, SharedSettings(base_port=5440))


def ask(state, az, host, name="", secret="secret"):
    return join_rules.join(state, join_rules.token_of(state, secret, 1), name, az, host)


def joined(state, *zones):
    for az in zones:
        state = ask(join_rules.add_token(state, "secret", 0), az, f"10.0.0.{len(state.machines) + 1}")
        state = join_rules.arrive(state, state.machines[-1].name)
    return state
