"""Options that several commands have."""

import os
import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from cluster.ports import BASE_PORT, CONTROL_PORT
from launcher import pids
from launcher.conflict_files import ConflictFiles
from launcher.data_directory import DataDirectory, DeploymentSpec, Stage
from runtime.addresses import address_at
from sixfold.control_client import ControlClient, ControlTarget
from sixfold.errors import CommandFailed
from sixfold.parsing.hosts import parse_address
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
        callback=_unless_dir_is_given,
        help="Address of a remote control plane. SIXFOLD_TOKEN provides the access token.",
    ),
]


def _is_remote(context: typer.Context) -> bool:
    """Return whether the command targets a remote control plane. --control may follow the option that is
    being parsed.
    """
    typed = any(word.startswith("--control") for word in sys.argv)
    return typed or bool(_unless_dir_is_given(context, os.environ.get("SIXFOLD_CONTROL")))


def resolve_cluster_name(context: typer.Context, name: str) -> str:
    data_dir = DataDirectory(Path(context.params.get("dir", DEFAULT_DIR)))
    if name == MAIN_VOLUME or _is_remote(context) or not data_dir.exists():
        return name
    return data_dir.load().resolve_cluster(name)


Cluster = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        envvar="SIXFOLD_CLUSTER",
        callback=resolve_cluster_name,
        help="The cluster: `main`, or another one such as a clone.",
    ),
]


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
