"""Options that several commands have."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Final

import typer

from cluster.routing.ports import BASE_PORT, CONTROL_PORT
from launcher import pids
from launcher.conflict_files import ConflictFiles
from launcher.data_directory import DataDirectory, DeploymentSpec, Stage
from operations.deployment.control_client import ControlClient, ControlTarget
from operations.deployment.names import check_cluster_exists, cluster_names, instance_names, snapshot_names
from operations.errors import REPORTED_ERRORS, CommandFailed
from runtime.network.addresses import address_at
from sixfold.parsing.hosts import parse_address
from volume.errors import VolumeError
from volume.ids import MAIN_VOLUME

DEFAULT_DIR: Final = Path(".sixfold")

Dir = Annotated[
    Path,
    typer.Option(metavar="DIR", envvar="SIXFOLD_DIR", is_eager=True, help="The deployment's data directory."),
]


def _unless_dir_is_given(context: typer.Context, address: str | None) -> str | None:
    """Ignore SIXFOLD_CONTROL if --dir is on the command line."""
    source = context.get_parameter_source("dir")
    is_given = source is not None and source.name == "COMMANDLINE"
    return None if is_given and address == os.environ.get("SIXFOLD_CONTROL") else address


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


def resolve_cluster_name(context: typer.Context, name: str) -> str:
    """Return the control plane's name of a cluster or snapshot. Raises CommandFailed if there is none.

    If the control plane does not respond, the name passes, and the command itself reports that.
    """
    dir, control = _target_of(context)
    if name in ("", MAIN_VOLUME) or context.resilient_parsing:
        return name
    if not control:
        if not DataDirectory(dir).exists():
            return name
        spec = DataDirectory(dir).load()
        if spec.instances_of(name) or spec.resolve_cluster(name) != name:
            return spec.resolve_cluster(name)
    with suppress(VolumeError), connect(dir, control) as client:
        check_cluster_exists(client, name)
    return name


def _target_of(context: typer.Context) -> tuple[Path, str | None]:
    """Return --dir and --control. They are eager, so they are known before the other parameters."""
    return Path(context.params.get("dir") or DEFAULT_DIR), context.params.get("control")


def _completion_of(names: Callable[[ControlClient], list[str]]) -> Callable[[typer.Context], list[str]]:
    def complete(context: typer.Context) -> list[str]:
        with suppress(*REPORTED_ERRORS), connect(*_target_of(context)) as client:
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
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]
NewCluster = Annotated[str, typer.Argument(metavar="NEW", help="The new cluster's name.")]


def token_in_environment() -> str:
    """SIXFOLD_TOKEN, without the BOM and the CR that `$(cat FILE)` may add."""
    return os.environ.get("SIXFOLD_TOKEN", "").removeprefix("\ufeff").strip()


def control_address(dir: Path, control: str | None = None) -> ControlTarget:
    """Return the control plane of --control, with the environment's token or certificate; else the data
    directory's.
    """
    if control:
        tls, unreachable = os.environ.get("SIXFOLD_TLS"), f"the control plane is not responding at {control}"
        addresses = ",".join(_with_port(each) for each in control.split(","))
        return ControlTarget(addresses, Path(tls) if tls else None, token_in_environment(), unreachable)
    data_dir = DataDirectory(dir)
    spec = data_dir.load()
    if spec.machine is None:
        is_ours = pids.search(data_dir, spec.control.id) is not None
        return ControlTarget(
            spec.control.address, deployment=data_dir.deployment_id(), must_confirm=not is_ours
        )
    check_has_not_left(spec)
    check_no_conflict(data_dir)
    known = data_dir.control_planes_file.read_text().strip().replace(",", ", ")
    unreachable = f"no control plane is responding at {known} (start one with `sixfold up` on those machines)"
    return ControlTarget(str(data_dir.control_planes_file), data_dir.tls_dir, unreachable=unreachable)


def connect(dir: Path, control: str | None = None) -> ControlClient:
    """Return a client of the control plane that `control_address` names."""
    return ControlClient(control_address(dir, control))


def check_has_not_left(spec: DeploymentSpec) -> None:
    if spec.machine and spec.machine.stage is Stage.LEFT:
        raise CommandFailed(
            f"{spec.machine.name} was removed from its deployment: delete this data directory, or choose"
            " another --dir"
        )


def check_no_conflict(data_dir: DataDirectory) -> None:
    files = ConflictFiles(data_dir)
    if claimant := files.claimant():
        raise CommandFailed(
            f"the new deployment in {data_dir.path} has stopped, because {claimant} says that this address belongs to a"
            " machine of its own deployment. If this machine has lost its data directory, clients would have found"
            " an empty database here. To replace the lost machine, run `sixfold status` on another machine, and follow"
            f" its advice. To keep the new deployment instead, delete {files.conflict}, and run `sixfold up`"
        )


def _with_port(text: str) -> str:
    written = parse_address(text)
    return address_at(written.host, written.port or BASE_PORT + CONTROL_PORT)


At = Annotated[
    str | None,
    typer.Option(
        metavar="TIME", help="Use the state at this point in time, such as '10:05' or '5 minutes ago'."
    ),
]
