"""Rules for a cluster's allowed client networks (cluster/networks.py). Pure."""

from contextlib import suppress
from dataclasses import replace

from cluster.networks import NETWORKS_PREFIX, networks_in_record, parse_networks
from control_plane.state.model import ApiRecord
from control_plane.state.state import State
from volume.errors import InvalidRequest


def allowed_networks(state: State, cluster: str) -> tuple[str, ...]:
    """Return the networks that an administrator has set. Without any, every client is allowed."""
    record = state.memos.get(NETWORKS_PREFIX + cluster)
    return networks_in_record(record.json) if record else ()


def admitted_networks(state: State, cluster: str) -> tuple[str, ...]:
    """Return what the endpoints enforce: the allowed networks, and the deployment's own machines."""
    networks = allowed_networks(state, cluster)
    for machine in state.present_machines() if networks else ():
        with suppress(InvalidRequest):  # it is known by a host name
            networks += parse_networks([machine.host])
    return networks


def inherit_networks(state: State, copy: str) -> State:
    """Give a new clone or snapshot the networks of its source, because it has the same data and passwords."""
    if (source := state.memos.get(NETWORKS_PREFIX + state.source_of(copy))) is None:
        return state
    record = ApiRecord(NETWORKS_PREFIX + copy, source.json, 1, copy)
    return replace(state, memos={**state.memos, record.key: record})
