"""Options that several commands have."""

import os
import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from launcher.local_cluster import ClusterFolder
from volume.ids import MAIN_VOLUME

DEFAULT_DIR: Final = Path(".sixfold")
INTERRUPTED: Final = 130
"""The exit status of a command that Ctrl-C has ended, by custom."""

Dir = Annotated[
    Path, typer.Option(metavar="DIR", envvar="SIXFOLD_DIR", is_eager=True, help="The cluster's folder.")
]


def _unless_dir_is_typed(context: typer.Context, address: str | None) -> str | None:
    """--dir on the command line counts more than SIXFOLD_CONTROL."""
    source = context.get_parameter_source("dir")
    is_typed = source is not None and source.name == "COMMANDLINE"
    return None if is_typed and address == os.environ.get("SIXFOLD_CONTROL") else address


Control = Annotated[
    str | None,
    typer.Option(
        metavar="HOST:PORT",
        envvar="SIXFOLD_CONTROL",
        callback=_unless_dir_is_typed,
        help="The control plane of a cluster on other machines.",
    ),
]


def _is_elsewhere(context: typer.Context) -> bool:
    """--control may stand after the option that is being read."""
    typed = any(word.startswith("--control") for word in sys.argv)
    return typed or bool(_unless_dir_is_typed(context, os.environ.get("SIXFOLD_CONTROL")))


def own_name(context: typer.Context, name: str) -> str:
    folder = ClusterFolder(Path(context.params.get("dir", DEFAULT_DIR)))
    if name == MAIN_VOLUME or _is_elsewhere(context) or not folder.exists():
        return name
    return folder.load().cluster_called(name)


Cluster = Annotated[
    str,
    typer.Option(
        metavar="NAME", envvar="SIXFOLD_CLUSTER", callback=own_name, help="The cluster: `main`, or a clone."
    ),
]


def control_address(dir: Path, control: str | None = None) -> str:
    """The address of the control plane: from --control, else from the local cluster."""
    return control or ClusterFolder(dir).load().control.address
