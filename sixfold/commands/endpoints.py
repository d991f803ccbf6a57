"""`sixfold endpoints`: lists endpoints, and adds or removes custom ones."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Final

import typer
from rich.table import Table

from cluster.endpoint import (
    GATEWAY_ENDPOINT,
    READER_ENDPOINT,
    SAME_PORT_READER_ENDPOINT,
    WRITER_ENDPOINT,
    BalancingPolicy,
    Endpoint,
)
from cluster.networks import parse_networks
from cluster.ports import CUSTOM_PORTS, READER_PORT
from endpoints.balancing import rank_targets, readers_or_writer
from proto import control_pb2 as pb
from proto.clusters_pb2 import ChangeClusterRequest, CustomEndpoint, DropEndpointRequest, PutEndpointRequest
from runtime.addresses import host_and_port
from sixfold.control_client import ControlClient
from sixfold.display.output import console, new_table
from sixfold.display.region_status import is_secondary
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME

_UNLISTED: Final = (WRITER_ENDPOINT, SAME_PORT_READER_ENDPOINT, GATEWAY_ENDPOINT)


def endpoints(
    dir: Dir = DEFAULT_DIR,
    add: Annotated[str | None, typer.Option(metavar="NAME", help="Add or change a custom endpoint.")] = None,
    remove: Annotated[str | None, typer.Option(metavar="NAME", help="Remove a custom endpoint.")] = None,
    only: Annotated[
        list[str] | None,
        typer.Option(metavar="ID", help="With --add: route only to this instance. Repeatable."),
    ] = None,
    besides: Annotated[
        list[str] | None,
        typer.Option("--except", metavar="ID", help="With --add: never route to this instance. Repeatable."),
    ] = None,
    allow: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NETWORK|all",
            help="Admit only clients from this network, such as 10.1.0.0/16. Repeatable; replaces the list.",
        ),
    ] = None,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """List, add or remove endpoints.

    The cluster endpoint routes to the writer, or to all writers of a
    multi-writer cluster. The reader endpoint balances connections across the
    readers, if there are any. --add creates a custom endpoint for the instances
    in --only, or for all except those in --except. --allow applies to all
    endpoints of the cluster.
    """
    if remove == READER_ENDPOINT:
        raise CommandFailed("the reader endpoint cannot be removed")
    if allow and (add, remove) != (None, None):
        raise CommandFailed(
            "--allow applies to all endpoints of the cluster: use it without --add or --remove"
        )
    with connect(dir, control) as client:
        if allow:
            _allow(client, cluster, [each for text in allow for each in text.split(",")])
        elif add is not None:
            spec = Endpoint(add, "", tuple(only or []), tuple(besides or []), cluster)
            console.out(f"Endpoint {add} is listening on {_put(client, spec)}.")
        elif remove is not None:
            client.change(DropEndpointRequest(cluster=cluster, name=remove))
            console.out(f"Removed endpoint {remove}. Its existing connections stay open.")
        else:
            console.print(_table(cluster, client))


def _allow(client: ControlClient, cluster: str, texts: list[str]) -> None:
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
            f"The endpoints of {cluster} admit new connections only from {', '.join(networks)} and the"
            " deployment's machines.\nThe instances' own SQL ports are not filtered: close them to clients"
            " with a firewall."
        )


def _put(client: ControlClient, spec: Endpoint) -> str:
    """Add or change a custom endpoint, and return its address. A new one gets its own port in `main`, and its
    own host elsewhere.
    """
    known = _endpoints_of(client, spec.cluster)
    spec = replace(known.get(spec.name, spec), only=spec.only, besides=spec.besides)
    if spec.cluster == MAIN_VOLUME:
        address = spec.address or _free_address({name: each.address for name, each in known.items()})
        # Only SetEndpoint takes an address.
        endpoint = pb.Endpoint(
            name=spec.name, address=address, only=spec.only, besides=spec.besides, spread=spec.spread
        )
        client.ask(pb.SetEndpointRequest(endpoint=endpoint), pb.SetEndpointReply)
        return address
    custom = CustomEndpoint(name=spec.name, only=spec.only, besides=spec.besides, spread=spec.spread)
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


def _table(cluster: str, client: ControlClient) -> Table:
    routes = client.endpoints()
    table = new_table("endpoint", "address", "routes to")
    cluster_targets = [each for each in routes.targets if each.cluster == cluster]
    if not cluster_targets and cluster != MAIN_VOLUME:
        raise CommandFailed(no_such_cluster(cluster))
    writer = next((each.id for each in cluster_targets if each.writes), "no writer")
    status = client.status(cluster)
    if status.HasField("writer_group"):
        writer = ", ".join(status.writer_group.writing) or "nobody"
    table.add_row(
        "cluster", status.endpoint, f"the region {status.regions.primary}" if is_secondary(status) else writer
    )
    for endpoint in routes.endpoints:
        if endpoint.cluster == cluster and endpoint.name not in _UNLISTED:
            members = [each for each in rank_targets(endpoint, cluster_targets, {}) if each.serves]
            readers = members if endpoint.spread is BalancingPolicy.ALL else readers_or_writer(members)
            table.add_row(endpoint.name, endpoint.address, ", ".join(each.id for each in readers) or "nobody")
    for target in cluster_targets:
        table.add_row(target.id, target.sql, target.id if target.serves else "not responding")
    return table
