"""Rules for custom endpoints. Pure.

On loopback, each gets its own host and the cluster's port, as Aurora's clients expect.
"""

from dataclasses import replace
from typing import Final

from cluster.routing.endpoint import (
    BUILT_IN_ENDPOINTS,
    CUSTOM_ENDPOINTS_MAX,
    SAME_PORT_READER_ENDPOINT,
    WRITER_ENDPOINT,
    Endpoint,
)
from cluster.routing.released_addresses import owner_name
from control_plane.machines.placement_rules import advertised_machine, endpoint_at, port_of, ports_for
from control_plane.state.addresses import released_in
from control_plane.state.rules import put_endpoints
from control_plane.state.state import State
from volume.errors import InvalidRequest

_TOO_MANY: Final = f"a cluster can have at most {CUSTOM_ENDPOINTS_MAX} custom endpoints"
_FIRST_HOST: Final = 200
"""The last octet of the first custom endpoint's host: 127.0.n.200."""


def check_custom(name: str) -> None:
    if name in BUILT_IN_ENDPOINTS:
        raise InvalidRequest(f"the endpoint {name} is built in: choose another name")


def check_not_cluster_endpoint(name: str) -> None:
    if name in (WRITER_ENDPOINT, SAME_PORT_READER_ENDPOINT):
        raise InvalidRequest("the cluster endpoint cannot be changed")


def put_custom(state: State, spec: Endpoint) -> State:
    """Add or change a custom endpoint.

    Without an address, an existing one keeps its own, and a new one gets a free one. On several machines, only
    the port of a given address is used.
    """
    addresses = {each.name: each.address for each in state.endpoints if each.cluster == spec.cluster}
    known = {each.id for each in state.instances_of(spec.cluster)}
    for each in state.endpoints:
        if (each.cluster, each.name) == (spec.cluster, spec.name):
            known |= {*each.only, *each.besides}  # they may have been removed since
    if unknown := {*spec.only, *spec.besides} - known:
        raise InvalidRequest(
            f"endpoint {spec.name}: {spec.cluster} has no instance {', '.join(sorted(unknown))}"
        )
    if spec.address:
        return put_endpoints(
            state, [endpoint_at(state, spec, port_of(spec.address)) if state.machines else spec]
        )
    if not (address := addresses.get(spec.name)):
        choose = _free_port if state.machines else _free_address
        address = choose(state, addresses, owner_name(spec.cluster, spec.name))
    return put_endpoints(state, [replace(spec, address=address)])


def _free_port(state: State, addresses: dict[str, str], owner: str) -> str:
    """On several machines, each endpoint gets its own port."""
    if len(set(addresses) - set(BUILT_IN_ENDPOINTS)) >= CUSTOM_ENDPOINTS_MAX:
        raise InvalidRequest(_TOO_MANY)
    return advertised_machine(state).at_port(ports_for(state, [owner]))


def _free_address(state: State, addresses: dict[str, str], owner: str) -> str:
    """Return a free loopback address. `addresses` maps the cluster's endpoint names to their addresses."""
    if SAME_PORT_READER_ENDPOINT not in addresses:
        raise InvalidRequest("custom endpoints are available only in a deployment on one machine")
    host, _, port = addresses[SAME_PORT_READER_ENDPOINT].rpartition(":")
    hosts = (f"{host.rpartition('.')[0]}.{_FIRST_HOST + number}" for number in range(CUSTOM_ENDPOINTS_MAX))
    free = (each for each in hosts if f"{each}:{port}" not in addresses.values())
    if not (host := released_in(state).best(free, owner)):
        raise InvalidRequest(_TOO_MANY)
    return f"{host}:{port}"
