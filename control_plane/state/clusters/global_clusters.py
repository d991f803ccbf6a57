"""Rules for the API's global clusters: their members, and the hosts of their global endpoints. Pure.

A global endpoint has a host of its own, so it never leads to a cluster that has left. The API reports no port for
it, so it listens at those of all members. On several machines, no endpoint can have its own host.
"""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from cluster.regional_names import GLOBAL_CLUSTER, GLOBAL_KIND, HAS_MAIN
from cluster.routing.endpoint import (
    GLOBAL_ENDPOINT,
    GLOBAL_HOSTS,
    SAME_PORT_READER_ENDPOINT,
    WRITER_ENDPOINT,
    BalancingPolicy,
    Endpoint,
)
from cluster.routing.released_addresses import owner_name
from cluster.security.protection import cluster_key
from control_plane.state.addresses import released_in
from control_plane.state.api_records import fields_of, kind_and_name
from control_plane.state.models.core import ApiRecord
from control_plane.state.state import State
from runtime.network.addresses import address_at, host_and_port
from volume.ids import MAIN_VOLUME

_HOST: Final = "Endpoint"


def assign_global_hosts(state: State) -> State:
    """Give each global cluster a host if this is a loopback deployment, and otherwise remove their hosts."""
    records = _global_records(state)
    hosts = {name: fields_of(each).get(_HOST) for name, each in records.items()}
    is_loopback = any(each.name == SAME_PORT_READER_ENDPOINT for each in state.endpoints)
    for name, record in records.items():
        if bool(hosts[name]) != is_loopback:
            free = (each for each in GLOBAL_HOSTS if is_loopback and each not in hosts.values())
            hosts[name] = released_in(state).best(free, owner_name(GLOBAL_KIND, name)) or None
            state = _with_field(state, record, _HOST, hosts[name])
    return state


def global_endpoints(state: State) -> Iterator[Endpoint]:
    """Yield each address of a global endpoint once for each member, because any of them may be the primary."""
    if not (records := _global_records(state)):
        return
    ports = {it.cluster: host_and_port(it.address)[1] for it in state.endpoints if it.name == WRITER_ENDPOINT}
    memberships = {cluster: _membership(state, cluster) for cluster in ports}
    for name, record in records.items():
        fields = fields_of(record)
        if fields.get(_HOST) in GLOBAL_HOSTS:  # no record may open a cluster beyond loopback
            members = [
                it
                for it in ports
                if memberships[it] == name.lower() or (it == MAIN_VOLUME and fields.get(HAS_MAIN))
            ]
            for address in sorted({address_at(fields[_HOST], ports[each]) for each in members}):
                for each in members:
                    yield Endpoint(GLOBAL_ENDPOINT, address, cluster=each, spread=BalancingPolicy.WRITER)


def leave_global_cluster(state: State, cluster: str) -> State:
    """Remove the cluster from the records by which the API and the global endpoint find the members."""
    for record in _global_records(state).values():
        if cluster == MAIN_VOLUME and fields_of(record).get(HAS_MAIN):
            state = _with_field(state, record, HAS_MAIN, False)
    if _membership(state, cluster):
        state = _with_field(state, state.api_records[cluster_key(cluster)], GLOBAL_CLUSTER, None)
    return state


def _global_records(state: State) -> dict[str, ApiRecord]:
    found = ((kind_and_name(key), each) for key, each in state.api_records.items() if GLOBAL_KIND in key)
    return {name: each for (kind, name), each in found if kind == GLOBAL_KIND}


def _membership(state: State, cluster: str) -> object:
    record = state.api_records.get(cluster_key(cluster))
    return record and fields_of(record).get(GLOBAL_CLUSTER)


def _with_field(state: State, record: ApiRecord, name: str, value: Any) -> State:
    """Change a record regardless of the limits on their size, which must not stop a control plane's start."""
    record = replace(record, json=json.dumps(fields_of(record) | {name: value}), version=record.version + 1)
    return replace(state, api_records={**state.api_records, record.key: record})
