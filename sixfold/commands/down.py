"""`sixfold down`: stops a deployment."""

from typing import Annotated

import typer

from launcher.data_directory import DataDirectory
from proto.control_pb2 import ShutdownRequest
from sixfold.control_client import ControlClient
from sixfold.display.output import console
from sixfold.local.stop import running, stop
from sixfold.options import DEFAULT_DIR, Dir, control_address


def down(
    dir: Dir = DEFAULT_DIR,
    everywhere: Annotated[
        bool, typer.Option("--all", help="Also stop the deployment's other machines.")
    ] = False,
) -> None:
    """Stop the deployment, or only this machine if there are several. The data is kept."""
    folder = DataDirectory(dir)
    if not folder.exists():
        console.out(f"There is no deployment in {folder.path}, so nothing was stopped.")
        return
    spec = folder.load()
    alive = running(folder, spec)
    if spec.machine and everywhere:
        _stop_all_machines(folder)
    if alive:
        stop(folder, spec)
        console.out(f"Stopped {', '.join(alive)}.")
    else:
        console.out(f"The deployment in {folder.path} is not running.")


def _stop_all_machines(folder: DataDirectory) -> None:
    with ControlClient(control_address(folder.path)) as client:
        machines = client.status().machines
        client.change(ShutdownRequest())
    for each in machines:
        told = (
            "is unreachable: if it is running, stop it on that machine" if each.state == "silent" else "stops"
        )
        console.out(f"{each.name} {told}.")
