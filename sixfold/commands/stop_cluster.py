"""`sixfold stop-cluster` and `start-cluster`: stop or start one cluster while the others keep running."""

import time
from typing import Annotated

import typer

from launcher.data_directory import DataDirectory
from proto.clusters_pb2 import ChangeClusterRequest
from sixfold.display.command_hints import command
from sixfold.display.output import console
from sixfold.local.readiness import wait_until_ready
from sixfold.options import DEFAULT_DIR, Control, Dir, connect, resolve_cluster_name

Name = Annotated[
    str, typer.Argument(metavar="NAME", callback=resolve_cluster_name, help="`main`, or another cluster.")
]


def stop_cluster(name: Name, dir: Dir = DEFAULT_DIR, control: Control = None) -> None:
    """Shut down one cluster's instances. Its data and addresses are kept.

    It stays stopped until `start-cluster`, even after `down` and `up`.
    """
    with connect(dir, control) as client:
        client.change(ChangeClusterRequest(name=name, stopped=True))
    console.out(
        f"Stopped {name}. Start it with `{command('start-cluster', name, dir=dir, control=control)}`."
    )


def start_cluster(name: Name, dir: Dir = DEFAULT_DIR, control: Control = None) -> None:
    """Start the instances of a stopped cluster."""
    started_s = time.monotonic()
    with connect(dir, control) as client:
        client.change(ChangeClusterRequest(name=name, stopped=False))
        status = client.status(name)
        if not status.instances:
            console.out(f"{status.trouble}.")
            return
        for each in status.instances:
            status = wait_until_ready(DataDirectory(dir), each.id, client, name)
    console.out(f"Started {name} at {status.endpoint} in {time.monotonic() - started_s:.1f} s.")
