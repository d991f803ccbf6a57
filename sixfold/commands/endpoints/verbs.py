"""Manage a cluster's endpoints: the addresses that clients connect to.

The cluster endpoint routes to the writer, or to all writers of a multi-writer
cluster. The reader endpoint balances connections across the readers, if there
are any.

Example:
    sixfold endpoints
    sixfold endpoints add reports --only db3
"""

from functools import partial
from typing import Annotated, Final

import typer

from cluster.errors import CommandFailed
from cluster.routing.endpoint import READER_ENDPOINT, Endpoint
from proto.clusters_pb2 import DropEndpointRequest
from sixfold.commands.endpoints.endpoints import allow_networks, put_endpoint, routes_of
from sixfold.display.output import console, json_result, print_json, text_table
from sixfold.options import AsJson, Cluster, Deployment, complete_instance
from volume.ids import MAIN_VOLUME

Name = Annotated[str, typer.Argument(metavar="NAME", help="The custom endpoint.")]
_instances: Final = partial(typer.Option, metavar="ID", autocompletion=complete_instance)


def list_(deployment: Deployment, cluster: Cluster = MAIN_VOLUME, as_json: AsJson = False) -> None:
    """List the endpoints, and the instances that they route to.

    Example:
        sixfold endpoints list
    """
    with deployment.connect() as client:
        found = routes_of(client, cluster)
    if as_json:
        print_json([each._asdict() for each in found])
    else:
        rows = ((each.name, each.address, ", ".join(each.routes_to) or "nobody") for each in found)
        console.print(text_table(("endpoint", "address", "routes to"), rows))


def add(
    deployment: Deployment,
    name: Name,
    only: Annotated[list[str] | None, _instances(help="Route only to this instance. Repeatable.")] = None,
    besides: Annotated[
        list[str] | None, _instances("--except", help="Never route to this instance. Repeatable.")
    ] = None,
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Add a custom endpoint for some instances, or change one.

    Example:
        sixfold endpoints add reports --only db3
    """
    spec = Endpoint(name, "", tuple(only or []), tuple(besides or []), cluster)
    with json_result(as_json, name=name) as result, deployment.connect() as client:
        result["address"] = address = put_endpoint(client, spec)
        console.out(f"Endpoint {name} is listening on {address}.")


def set_(
    deployment: Deployment,
    allow: Annotated[
        list[str],
        typer.Option(
            metavar="NETWORK|all",
            help="Admit only clients from this network, such as 10.1.0.0/16. Repeatable; replaces the list.",
        ),
    ],
    cluster: Cluster = MAIN_VOLUME,
    as_json: AsJson = False,
) -> None:
    """Set the networks from which all endpoints of a cluster admit clients.

    Example:
        sixfold endpoints set --allow 10.1.0.0/16
    """
    texts = [each for text in allow for each in text.split(",")]
    with json_result(as_json, cluster=cluster) as result, deployment.connect() as client:
        result["allowed_networks"] = allow_networks(client, cluster, texts)


def remove(
    deployment: Deployment, name: Name, cluster: Cluster = MAIN_VOLUME, as_json: AsJson = False
) -> None:
    """Remove a custom endpoint.

    Example:
        sixfold endpoints remove reports
    """
    if name == READER_ENDPOINT:
        raise CommandFailed("the reader endpoint cannot be removed")
    with json_result(as_json, removed=name), deployment.connect() as client:
        client.change(DropEndpointRequest(cluster=cluster, name=name))
        console.out(f"Removed endpoint {name}. Its existing connections stay open.")
