"""The option and the report of a cluster's isolation (control_plane/state/clusters/isolation.py)."""

from typing import Annotated

import typer

from proto.clusters_pb2 import Cluster
from sixfold.options import Deployment

Isolated = Annotated[
    bool | None,
    typer.Option(
        "--isolated/--no-isolated",
        help="Whether the engine's connections to other servers and its schedulers are off. A new copy is isolated.",
    ),
]


def isolation_line(copy: Cluster, deployment: Deployment, known_as: str = "") -> str:
    """Say whether a new copy can reach other servers, and how to change that. A restored `main` has a second name."""
    name = known_as or copy.name
    if not copy.isolated:
        return f"{name} is not isolated: dblink and other extensions reach the same servers as in its source."
    allow = deployment.command("clusters set", copy.name, "--no-isolated")
    return (
        f"{name} is isolated: it runs no scheduled job, and connects to no other server, such as through dblink or"
        f" a foreign table. To allow that: {allow}"
    )
