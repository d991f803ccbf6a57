"""Lists a cluster's endpoints, adds custom ones, and limits the networks that they admit."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from clients.deployment.control_client import ControlClient
from clients.deployment.readiness import is_secondary
from cluster.errors import CommandFailed
from cluster.routing.endpoint import (
    GATEWAY_ENDPOINT,
    READER_ENDPOINT,
    SAME_PORT_READER_ENDPOINT,
    WRITER_ENDPOINT,
    BalancingPolicy,
    Endpoint,
)
from cluster.routing.networks import parse_networks
from cluster.routing.ports import CUSTOM_PORTS, READER_PORT
from endpoints.balancing import rank_targets, readers_or_writer
from proto.clusters_pb2 import (
    ChangeClusterRequest,
    ChangeReply,
    CustomEndpoint,
    PutEndpointAtRequest,
    PutEndpointRequest,
)
from runtime.network.addresses import host_and_port
from sixfold.display.output import console
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME

_UNLISTED: Final = (WRITER_ENDPOINT, SAME_PORT_READER_ENDPOINT, GATEWAY_ENDPOINT)


class Route(NamedTuple):
    """An endpoint or an instance's own address, and the instances or the region that it leads to."""

    name: str
    address: str
    routes_to: list[str]


def routes_of(client: ControlClient, cluster: str) -> list[Route]:
    """Return the cluster endpoint, the other endpoints, and the instances' own addresses."""
    routes, status = client.endpoints(), client.status(cluster)
    targets = [each for each in routes.targets if each.cluster == cluster]
    if not targets and cluster != MAIN_VOLUME:
        raise CommandFailed(no_such_cluster(cluster))
    writers = [each.id for each in targets if each.writes][:1]
    if status.HasField("writer_group"):
        writers = list(status.writer_group.writing)
    found = [
        Route(
            "cluster",
            status.endpoint,
            [f"the region {status.regions.primary}"] if is_secondary(status) else writers,
        )
    ]
    for endpoint in routes.endpoints:
        if endpoint.cluster == cluster and endpoint.name not in _UNLISTED:
            members = [each for each in rank_targets(endpoint, targets, {}) if each.serves]
            readers = members if endpoint.spread is BalancingPolicy.ALL else readers_or_writer(members)
            found.append(Route(endpoint.name, endpoint.address, [each.id for each in readers]))
    return found + [Route(each.id, each.sql, [each.id] if each.serves else []) for each in targets]


def allow_networks(client: ControlClient, cluster: str, texts: list[str]) -> Sequence[str]:
    """Admit only these networks, or `all`, print the effect, and return the list that is in force."""
    networks = () if texts == ["all"] else parse_networks(texts)
    if not (status := client.status(cluster)).HasField("volume"):
        raise CommandFailed(no_such_cluster(cluster))
    if networks and not status.machines:
        raise CommandFailed(
            "allowed networks need a deployment that was started with `up --listen`: in this one, clients reach"
            " the writer without passing an endpoint that knows their address"
        )
    client.change(
        ChangeClusterRequest(name=cluster, allowed_networks=ChangeClusterRequest.Networks(all=networks))
    )
    if not networks:
        console.out(f"The endpoints of {cluster} admit clients from all networks.")
    elif tuple(client.status(cluster).allowed_networks) != networks:
        raise CommandFailed(
            "the list is saved, but not enforced until all machines run this release of Sixfold"
        )
    else:
        console.out(
            f"The endpoints and instances of {cluster} admit new connections only from {', '.join(networks)} and the"
            " deployment's machines."
        )
    return networks


def put_endpoint(client: ControlClient, spec: Endpoint) -> str:
    """Add or change a custom endpoint, and return its address. A new one gets its own port in `main`, and its
    own host elsewhere.
    """
    known = _endpoints_of(client, spec.cluster)
    spec = replace(known.get(spec.name, spec), only=spec.only, besides=spec.besides)
    custom = CustomEndpoint(name=spec.name, only=spec.only, besides=spec.besides, spread=spec.spread)
    if spec.cluster == MAIN_VOLUME:
        custom.address = spec.address or _free_address({name: each.address for name, each in known.items()})
        client.ask(PutEndpointAtRequest(endpoint=custom), ChangeReply)
        return custom.address
    client.change(PutEndpointRequest(cluster=spec.cluster, endpoint=custom))
    return _endpoints_of(client, spec.cluster)[spec.name].address


def _endpoints_of(client: ControlClient, cluster: str) -> dict[str, Endpoint]:
    return {each.name: each for each in client.endpoints().endpoints if each.cluster == cluster}


def _free_address(known: Mapping[str, str]) -> str:
    """Return a free address next to the reader endpoint's. `known` has the addresses by endpoint name."""
    if READER_ENDPOINT not in known:
        raise CommandFailed("this cluster has no endpoints: start its control plane with --reader-endpoint")
    host, port = host_and_port(known[READER_ENDPOINT])
    for offset in CUSTOM_PORTS:
        if (address := f"{host}:{port - READER_PORT + offset}") not in known.values():
            return address
    raise CommandFailed(f"a cluster can have at most {len(CUSTOM_PORTS)} custom endpoints")
