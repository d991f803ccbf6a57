"""Rules for a cluster's allowed client networks (cluster/routing/networks.py). Pure."""

from contextlib import suppress

from cluster.routing.networks import parse_networks
from control_plane.state.rules import change_spec
from control_plane.state.state import State
from volume.errors import InvalidRequest


def admitted_networks(state: State, cluster: str) -> tuple[str, ...]:
    """Return what the endpoints enforce: the allowed networks, and the deployment's own machines."""
    networks = state.spec(cluster).allowed_networks
    for machine in state.present_machines() if networks else ():
        with suppress(InvalidRequest):  # it is known by a host name
            networks += parse_networks([machine.host])
    return networks


def inherit_networks(state: State, copy: str) -> State:
    """Give a new clone or snapshot the networks of its source, because it has the same data and passwords."""
    if not (source := state.source_of(copy)):  # a restored cluster has those of its backup
        return state
    return change_spec(state, copy, allowed_networks=state.spec(source).allowed_networks)
