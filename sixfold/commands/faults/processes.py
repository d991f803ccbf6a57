"""Kills, freezes and restarts processes.

Normally the control plane signals the processes, because it would otherwise restart a killed one. If it is
unreachable or is itself the target, the command writes the desired state to cluster.json, where the control
plane finds it later, and signals the processes itself.
"""

from collections.abc import Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Final

import typer

from cluster.processes import Action, DesiredState, ProcessStatus, plan_processes
from launcher import pids
from launcher.command_lines import command_line
from launcher.data_directory import AGENT, CONTROL_LOCK, DataDirectory, DeploymentSpec, ProcessSpec
from operations.deployment.access import connect
from operations.errors import CommandFailed
from runtime.loops import poll_until_blocking
from volume.errors import NotTrusted, PeerUnavailable

SETTLE_S_MAX: Final = 3.0
POLL_S: Final = 0.01


def set_desired_state(dir: Path, control: str | None, target: str, wanted: DesiredState) -> list[str]:
    """Apply the state to a process, a zone or a machine, and return the affected processes."""
    if control is None:
        return _set_locally(DataDirectory(dir), target, wanted)
    with connect(dir, control) as client:
        return client.set_wanted(target, wanted)


def _set_locally(data_dir: DataDirectory, target: str, wanted: DesiredState) -> list[str]:
    spec = data_dir.load()
    if spec.machine:
        return _set_on_machines(data_dir, spec.machine.name, target, wanted)
    processes = spec.for_faults(target)
    if not processes:
        names = [*(process.id for process in spec.processes), *spec.zones]
        raise CommandFailed(f"no process or zone is named {target!r}; choose one of {', '.join(names)}")
    if target == spec.control.id:
        return _apply_directly(data_dir, processes, wanted)
    try:
        with connect(data_dir.path) as control:
            return control.set_wanted(target, wanted)
    except PeerUnavailable:
        typer.echo("the control plane is not responding, so this was done directly", err=True)
        return _apply_directly(data_dir, processes, wanted)


def _set_on_machines(data_dir: DataDirectory, own: str, target: str, wanted: DesiredState) -> list[str]:
    """Set the desired state in a deployment of several machines.

    `control`, `endpoints` and `api` mean those of this machine. Without a control plane, only this machine is
    affected.
    """
    spec, target = data_dir.load(), target.removesuffix(f"@{own}")
    local = [each for each in spec.processes if each.id == target]
    if local and local[0].role in ("control", "etcd"):
        return _apply_directly(data_dir, local, wanted)
    if target.partition("@")[0] in ("control", "etcd"):
        raise CommandFailed(
            f"run this command on the machine that hosts {target}; `sixfold status` shows which one that is"
        )
    is_on_each = bool(local) and local[0].role not in ("storage", "instance")
    try:
        with connect(data_dir.path) as control:
            return control.set_wanted(f"{target}@{own}" if is_on_each else target, wanted)
    except PeerUnavailable as error:
        if isinstance(error, NotTrusted) or not (processes := spec.for_faults(target)):
            raise
        typer.echo(
            "no control plane is responding: applied on this machine only, until one responds", err=True
        )
        return _apply_directly(data_dir, processes, wanted)


def _apply_directly(
    data_dir: DataDirectory, processes: Sequence[ProcessSpec], wanted: DesiredState
) -> list[str]:
    """Apply the desired state without the control plane, and return the affected processes."""
    ids = [process.id for process in processes]
    if wanted is DesiredState.PAUSED and not (ids := list(pids.search_all(data_dir, ids))):
        raise CommandFailed("nothing to freeze: it is not running")
    spec = data_dir.change(lambda spec: spec.with_wanted(set(ids), wanted))
    changed = [spec.process(id) for id in ids]
    for id, action in _pending_actions(data_dir, changed).items():
        if action is Action.START:
            if not (spec.machine and pids.find(data_dir, AGENT)):  # otherwise the machine's agent starts it
                _start(data_dir, spec, spec.process(id))
        elif (alive := pids.find(data_dir, id)) is not None:
            pids.send(alive.pid, pids.SIGNALS[action])
    poll_until_blocking(lambda: not _pending_actions(data_dir, changed), POLL_S, SETTLE_S_MAX)
    return ids


def _start(data_dir: DataDirectory, spec: DeploymentSpec, process: ProcessSpec) -> None:
    """Start a process. If the control plane's lock is held, the supervisor or `sixfold up` is already
    starting it.
    """
    lock = data_dir.lock(CONTROL_LOCK, wait=False) if process.role == "control" else nullcontext()
    with suppress(BlockingIOError), lock:
        if pids.find(data_dir, process.id) is None:
            pids.start(data_dir, process.id, command_line(data_dir, spec, process))


def _pending_actions(data_dir: DataDirectory, processes: Sequence[ProcessSpec]) -> dict[str, Action]:
    """Return the action that each process still needs to reach its desired state."""
    found, statuses = pids.search_all(data_dir, [each.id for each in processes]), []
    for each in processes:
        alive = found.get(each.id)
        pid, paused = (alive.pid, alive.paused) if alive is not None else (None, False)
        statuses.append(ProcessStatus(each.id, each.role, each.az, each.address, each.wanted, pid, paused))
    return plan_processes(statuses)
