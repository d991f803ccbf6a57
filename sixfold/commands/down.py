"""`sixfold down`: stops a deployment."""

from typing import Annotated

import typer

from launcher.data_directory import DataDirectory
from proto.control_pb2 import ShutdownRequest
from sixfold.display.output import console
from sixfold.local.stop import running, stop
from sixfold.options import DEFAULT_DIR, Dir, connect


def down(
    dir: Dir = DEFAULT_DIR,
    everywhere: Annotated[
        bool, typer.Option("--all", help="Also stop the deployment's other machines.")
    ] = False,
) -> None:
    """Stop the deployment, or only this machine if there are several. The data is kept."""
    data_dir = DataDirectory(dir)
    if not data_dir.exists():
        console.out(f"There is no deployment in {data_dir.path}, so nothing was stopped.")
        return
    spec = data_dir.load()
    alive = running(data_dir, spec)
    if spec.machine and everywhere:
        _stop_all_machines(data_dir)
    if alive:
        stop(data_dir, spec)
        console.out(f"Stopped {', '.join(alive)}.")
    else:
        console.out(f"The deployment in {data_dir.path} is not running.")


def _stop_all_machines(data_dir: DataDirectory) -> None:
    with connect(data_dir.path) as client:
        machines = client.status().machines
        client.change(ShutdownRequest())
    for each in machines:
        state = (
            "is unreachable: if it is running, stop it on that machine" if each.state == "silent" else "stops"
        )
        console.out(f"{each.name} {state}.")
