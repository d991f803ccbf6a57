"""Options that several commands have."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import typer

from clients.deployment.access import connect
from clients.deployment.control_client import ControlClient
from clients.deployment.names import check_cluster_exists, cluster_names, instance_names, snapshot_names
from clients.reporting import command
from cluster.errors import REPORTED_ERRORS
from runtime.data_directory import DataDirectory
from sixfold.parsing.hosts import parse_address
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

DEFAULT_DIR: Final = Path(".sixfold")

Dir = Annotated[
    Path,
    typer.Option(metavar="DIR", envvar="SIXFOLD_DIR", is_eager=True, help="The deployment's data directory."),
]


def is_typed(context: typer.Context, parameter: str) -> bool:
    """Return whether the value is on the command line, instead of in a variable or a default."""
    source = context.get_parameter_source(parameter)
    return source is not None and source.name == "COMMANDLINE"


def _unless_dir_is_given(context: typer.Context, address: str | None) -> str | None:
    """Ignore SIXFOLD_CONTROL if --dir is on the command line, and check the addresses."""
    if is_typed(context, "dir") and address == os.environ.get("SIXFOLD_CONTROL"):
        return None
    for each in address.split(",") if address else ():
        parse_address(each)
    return address


Control = Annotated[
    str | None,
    typer.Option(
        metavar="HOST:PORT",
        envvar="SIXFOLD_CONTROL",
        is_eager=True,
        callback=_unless_dir_is_given,
        help="Address of a remote control plane. SIXFOLD_TOKEN provides the access token.",
    ),
]


class Deployment(NamedTuple):
    """The deployment that a command acts on: that of the data directory, unless a control plane is named."""

    dir: Dir = DEFAULT_DIR
    control: Control = None

    @property
    def data_dir(self) -> DataDirectory:
        return DataDirectory(self.dir)

    def connect(self) -> ControlClient:
        return connect(self.dir, self.control)

    def command(self, *words: str, cluster: str | None = None) -> str:
        """Return a command on this deployment, for a message's advice."""
        return command(*words, dir=self.dir, control=self.control, cluster=cluster)


def resolve_cluster_name(context: typer.Context, name: str) -> str:
    """Return the control plane's name of a cluster or snapshot. Raises CommandFailed if there is none.

    If the control plane does not respond, the name passes, and the command itself reports that.
    """
    dir, control = _target_of(context)
    if name in ("", MAIN_VOLUME) or context.resilient_parsing:
        return name
    resolved = name
    if not control:
        if not DataDirectory(dir).exists() or (spec := DataDirectory(dir).load()).instances_of(name):
            return name
        resolved = spec.resolve_cluster(name)
    with suppress(VolumeError), connect(dir, control) as client:
        if resolved == name:
            check_cluster_exists(client, name)
        elif name in cluster_names(client) + snapshot_names(client):  # earlier releases allowed that
            return name
    return resolved


def _target_of(context: typer.Context) -> Deployment:
    """Return --dir and --control. They are eager, so they are known before the other parameters."""
    return Deployment(Path(context.params.get("dir") or DEFAULT_DIR), context.params.get("control"))


def _completion_of(names: Callable[[ControlClient], list[str]]) -> Callable[[typer.Context], list[str]]:
    def complete(context: typer.Context) -> list[str]:
        with suppress(*REPORTED_ERRORS), _target_of(context).connect() as client:
            return names(client)
        return []

    return complete


complete_cluster: Final = _completion_of(cluster_names)
complete_snapshot: Final = _completion_of(snapshot_names)
complete_source: Final = _completion_of(lambda client: cluster_names(client) + snapshot_names(client))
complete_instance: Final = _completion_of(instance_names)

Cluster = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        envvar="SIXFOLD_CLUSTER",
        callback=resolve_cluster_name,
        autocompletion=complete_cluster,
        help="The cluster: `main`, or another one such as a clone.",
    ),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
NoWait = Annotated[
    bool,
    typer.Option("--no-wait", help="Return once the operation has begun. `sixfold operations` follows it."),
]
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]
NewCluster = Annotated[str, typer.Argument(metavar="NEW", help="The new cluster's name.")]


At = Annotated[
    str | None,
    typer.Option(
        metavar="TIME", help="Use the state at this point in time, such as '10:05' or '5 minutes ago'."
    ),
]

Database = Annotated[
    str | None,
    typer.Option(
        metavar="NAME",
        envvar="SIXFOLD_DATABASE",
        help="The database to use, also in URLs. Default: `main`, or another one if the cluster lacks that.",
    ),
]

Tables = Annotated[
    list[str] | None,
    typer.Option("--table", metavar="NAME", help="Only this table, as NAME or SCHEMA.NAME. May be repeated."),
]
