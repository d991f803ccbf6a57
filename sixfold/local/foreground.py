"""Foreground mode of `sixfold up` and `join`: without --detach, the processes stop when the command exits."""

import time

from launcher import pids
from launcher.data_directory import DataDirectory, DeploymentSpec
from proto import status_pb2 as pb
from sixfold.display.output import console
from sixfold.local.readiness import did_not_start, status_or_none
from sixfold.local.stop import running, stop
from sixfold.options import check_no_conflict, connect


def run_in_foreground(folder: DataDirectory, spec: DeploymentSpec) -> None:
    """Print each change of a process's state, until Ctrl-C or another command stops the deployment."""
    console.out("Running in the foreground; Ctrl-C stops it. Use --detach to run in the background.")
    try:
        _watch(folder, spec)
    except KeyboardInterrupt:
        console.out("Stopping.")
        stop(folder, folder.load())
    if spec.machine and running(folder, folder.load()):
        stop(folder, folder.load())  # a container runtime restarts it
        raise did_not_start(folder, spec.ids[0], "it crashed, so all other processes were stopped")
    check_no_conflict(folder)
    console.out("Stopped.")


def _watch(folder: DataDirectory, spec: DeploymentSpec) -> None:
    shown: dict[str, str] = {}
    with connect(folder.path) as client, console.status("running") as spinner:
        while any(pids.find(folder, id) is not None for id in (spec.ids[:1] if spec.machine else spec.ids)):
            found = status_or_none(client)
            states = {each.id: each.state for each in found.processes} if found else {"control": "down"}
            for id, state in states.items():
                if shown.get(id, "running") != state:
                    console.out(f"{id} {state}")
            shown.update(states)
            spinner.update(_summary(found))
            time.sleep(1.0)


def _summary(found: pb.ClusterStatus | None) -> str:
    if found is None:
        return (
            "the control plane is not responding; it restarts automatically, except after `sixfold"
            " kill control`"
        )
    count = sum(each.state == "running" for each in found.processes)
    return f"running: {count} processes, epoch {found.epoch}, vdl {found.vdl}. Ctrl-C stops {'this machine' if found.machines else 'the deployment'}"
