"""Starts a deployment for `up` and `join`, and prints how to use it."""

import shlex
import signal
import sys
from pathlib import Path

from cluster.engine import Login
from cluster.processes import DesiredState
from launcher.data_directory import DataDirectory, DeploymentSpec
from proto import status_pb2 as pb
from proto.capacity_pb2 import Capacity
from sixfold.api_access import api_usage_lines
from sixfold.capacity import apply_capacity
from sixfold.client_programs import shortest_invocation
from sixfold.cluster_status import status_of
from sixfold.display.command_hints import command
from sixfold.display.output import console, print_lines
from sixfold.display.pause_status import pause_lines
from sixfold.display.status_warnings import warnings
from sixfold.engines import connection_lines, login_of, writer_connection_lines
from sixfold.local import machine_up
from sixfold.local.foreground import run_in_foreground
from sixfold.local.settings import Settings
from sixfold.local.starting import start
from sixfold.local.stop import stop
from sixfold.options import DEFAULT_DIR, connect
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


def run(dir: Path, settings: Settings, *, detach: bool, capacity: Capacity | None = None) -> None:
    """Start the deployment, print the next steps, and stay in the foreground unless `detach` is set."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # handle SIGTERM like Ctrl-C
    folder = DataDirectory(dir)
    started, missing = start(folder, settings)
    if capacity is not None:
        _set_capacity(folder, capacity, started=started)
    spec = folder.load()
    found = status_of(folder)
    notes = warnings(found)
    if spec.machine and not found.machines:  # no control plane responds
        found.endpoint = spec.endpoint
        found.machines.add(host=spec.machine.host)
    state = "running" if started else f"already running in {folder.path}"
    console.out(missing or f"Sixfold is {state}. Connect with:")
    print_lines(next_steps(spec, folder, login_of(found.instances), found))
    print_lines(machine_up.how_to_join(spec, found, folder) if spec.machine else ())
    for process in spec.processes:
        if process.wanted in (DesiredState.KILLED, DesiredState.PAUSED):
            start_it = command("start", process.id, dir=dir)
            console.out(f"{process.id} is {process.wanted}: start it with `{start_it}`")
    for warning in notes:
        console.print(warning, soft_wrap=True)
    print_lines(pause_lines(found)[:1] if found.paused else ())
    if started and not detach:
        run_in_foreground(folder, spec)


def _set_capacity(folder: DataDirectory, capacity: Capacity, *, started: bool) -> None:
    try:
        with connect(folder.path) as client:
            apply_capacity(client, MAIN_VOLUME, capacity, is_here=True, restart=started)
    except InvalidRequest:
        if started:
            stop(folder, folder.load())
        raise


def next_steps(
    spec: DeploymentSpec, folder: DataDirectory, login: Login, found: pb.ClusterStatus | None = None
) -> list[str]:
    """Return the commands to try next, ready to copy."""
    where = "" if folder.path == DEFAULT_DIR.resolve() else f" --dir {shlex.quote(str(folder.path))}"
    return [
        *(
            writer_connection_lines(found, folder)
            if found and found.machines
            else connection_lines(spec.engine, spec.endpoint, login, folder)
        ),
        f'  {shortest_invocation(Path(sys.argv[0]))} sql{where} "SELECT 1"',
        f"  {shortest_invocation(Path(sys.argv[0]))} status{where}",
        f"  {shortest_invocation(Path(sys.argv[0]))} down{where}",
        *api_usage_lines(spec, folder),
    ]
