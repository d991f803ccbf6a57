"""Starts a deployment for `up` and `join`, and prints how to use it.

Without --detach, the command stays in the foreground, and the processes stop when it exits.
"""

import os
import shlex
import signal
import sys
import time
from pathlib import Path

from clients.deployment.access import check_no_conflict, connect
from clients.deployment.cluster_status import status_of
from clients.deployment.engines import client_bindir, login_of
from clients.deployment.readiness import did_not_start, status_or_none
from clients.reporting import command
from cluster.deployment_spec import DeploymentSpec
from cluster.engine import Login
from cluster.errors import CommandFailed
from cluster.processes import DesiredState
from cluster.states import ProcessState
from native import admission_library
from operations.client_programs import shortest_invocation
from proto import status_pb2 as pb
from proto.capacity_pb2 import Capacity
from runtime import pids
from runtime.data_directory import DataDirectory
from runtime.system.cgroups import usable_bytes
from sixfold.cluster_steps.capacity import apply_capacity
from sixfold.display.capacity_status import pause_lines
from sixfold.display.output import console, print_lines, print_warnings, size_text
from sixfold.display.status_warnings import warnings
from sixfold.engines import connection_lines, writer_connection_lines
from sixfold.local import machine_up, systemd
from sixfold.local.api_access import api_usage_lines
from sixfold.local.other_users import WITHOUT_LIBRARY
from sixfold.local.settings import Settings
from sixfold.local.starting import start
from sixfold.local.stop import running, stop
from sixfold.options import DEFAULT_DIR, Deployment
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME
from volume.machine_memory import divide_memory


def run(
    dir: Path,
    settings: Settings,
    *,
    detach: bool,
    capacity: Capacity | None = None,
    database: str | None = None,
) -> None:
    """Start the deployment, print the next steps, and stay in the foreground unless `detach` is set."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # handle SIGTERM like Ctrl-C
    folder = DataDirectory(dir)
    notify_socket = systemd.take_notify_socket()
    started, missing = start(folder, settings)
    if missing and detach and not folder.load().machine:  # no other machine can supply it
        raise CommandFailed(missing)
    if capacity is not None:
        _set_capacity(folder, capacity, started=started)
    spec = folder.load()
    found = status_of(folder)
    if database is not None:
        _ensure_database(folder, found, database, started=started)
    notes = warnings(found)
    if spec.machine and not found.machines:  # no control plane responds
        found.endpoint = spec.endpoint
        found.machines.add(host=spec.machine.host)
    state = "running" if started else f"already running in {folder.path}"
    console.out(missing or f"Sixfold is {state}. Connect with:")
    print_lines(next_steps(spec, folder, login_of(found.instances), found, database))
    print_lines(machine_up.how_to_join(spec, found, folder) if spec.machine else ())
    for process in spec.processes:
        if process.wanted in (DesiredState.KILLED, DesiredState.PAUSED):
            start_it = command("faults restart", process.id, dir=dir)
            console.out(f"{process.id} is {process.wanted}: start it with `{start_it}`")
    for warning in notes:
        console.print(warning, soft_wrap=True)
    if not admission_library():
        console.print(WITHOUT_LIBRARY, style="yellow", soft_wrap=True)
    print_warnings(memory_warnings(usable_bytes()) if started else ())
    print_lines(pause_lines(found)[:1] if found.paused else ())
    if started and not detach:
        systemd.notify_ready(notify_socket)
        _run_in_foreground(folder, spec, notify_socket)


def memory_warnings(machine_bytes: int) -> list[str]:
    found = f"Sixfold can use only {size_text(machine_bytes)} of memory here"
    risk = "so the kernel may kill one of its processes under sustained load. Give it at least 2 GB for that"
    return [f"{found}, {risk}"] if divide_memory(machine_bytes).is_scarce else []


def _set_capacity(folder: DataDirectory, capacity: Capacity, *, started: bool) -> None:
    try:
        with connect(folder.path) as client:
            apply_capacity(client, MAIN_VOLUME, capacity, is_here=True, restart=started)
    except InvalidRequest:
        if started:
            stop(folder, folder.load())
        raise


def _ensure_database(folder: DataDirectory, found: pb.ClusterStatus, name: str, *, started: bool) -> None:
    from sixfold.cluster_steps.databases import ensure_database  # other starts are quicker

    try:
        ensure_database(Deployment(folder.path), found, name)
    except CommandFailed:
        if started:
            stop(folder, folder.load())
        raise


def next_steps(
    spec: DeploymentSpec,
    folder: DataDirectory,
    login: Login,
    found: pb.ClusterStatus | None = None,
    database: str | None = None,
) -> list[str]:
    """Return the commands to try next, ready to copy."""
    where = "" if folder.path == DEFAULT_DIR.resolve() else f" --dir {shlex.quote(str(folder.path))}"
    is_implied = database in (None, os.environ.get("SIXFOLD_DATABASE"))
    in_database = "" if is_implied else f" --database {shlex.quote(str(database))}"
    return [
        *(
            writer_connection_lines(found, folder, database)
            if found and found.machines
            else connection_lines(
                spec.engine,
                spec.endpoint,
                login._replace(database=database or login.database),
                client_bindir(folder, found or pb.ClusterStatus(engine=spec.engine)),
            )
        ),
        f'  {shortest_invocation(Path(sys.argv[0]))} sql{where}{in_database} "SELECT 1"',
        f"  {shortest_invocation(Path(sys.argv[0]))} status{where}",
        f"  {shortest_invocation(Path(sys.argv[0]))} down{where}",
        *api_usage_lines(spec, folder),
    ]


def _run_in_foreground(folder: DataDirectory, spec: DeploymentSpec, notify_socket: str) -> None:
    """Print each change of a process's state, until Ctrl-C or another command stops the deployment."""
    console.out("Running in the foreground; Ctrl-C stops it. Use --detach to run in the background.")
    try:
        _watch(folder, spec)
    except KeyboardInterrupt:
        console.out("Stopping.")
        systemd.extend_stop_timeout(notify_socket)
        stop(folder, folder.load())
    if spec.machine and running(folder, folder.load()):
        stop(folder, folder.load())  # a container runtime restarts it
        raise did_not_start(folder, spec.agent, "it crashed, so all other processes were stopped")
    check_no_conflict(folder)
    console.out("Stopped.")


def _watch(folder: DataDirectory, spec: DeploymentSpec) -> None:
    shown: dict[str, str] = {}
    with connect(folder.path) as client, console.status("running") as spinner:
        while any(pids.find(folder, id) is not None for id in (spec.ids[:1] if spec.machine else spec.ids)):
            found = status_or_none(client)
            states = (
                {each.id: each.state for each in found.processes} if found else {"control": ProcessState.DOWN}
            )
            for id, state in states.items():
                if shown.get(id, ProcessState.RUNNING) != state:
                    console.out(f"{id} {state}")
            shown.update(states)
            spinner.update(_summary(found))
            time.sleep(1.0)


def _summary(found: pb.ClusterStatus | None) -> str:
    if found is None:
        return (
            "the control plane is not responding; it restarts automatically, except after `sixfold"
            " faults kill control`"
        )
    count = sum(each.state == ProcessState.RUNNING for each in found.processes)
    return f"running: {count} processes, epoch {found.epoch}, vdl {found.vdl}. Ctrl-C stops {'this machine' if found.machines else 'the deployment'}"
