"""Kills, freezes and restarts processes.

Normally the control plane records the desired state, and the machine's agent applies it. If the control plane is
unreachable or is itself the target, the command writes the state to cluster.json and signals the processes. The
agent reports it later.
"""

from collections.abc import Sequence
from typing import Final

import typer

from clients.deployment.access import connect
from cluster.deployment_spec import ProcessSpec
from cluster.errors import CommandFailed
from cluster.processes import Action, DesiredState, ProcessStatus, plan_processes
from launcher.command_lines import command_line
from runtime import pids
from runtime.data_directory import DataDirectory
from runtime.loops import poll_until_blocking
from sixfold.options import Deployment
from volume.errors import NotTrusted, PeerUnavailable

SETTLE_S_MAX: Final = 3.0
POLL_S: Final = 0.01


def set_desired_state(deployment: Deployment, target: str, wanted: DesiredState) -> list[str]:
    """Apply the state to a process, a zone or a machine, and return the affected processes."""
    if deployment.control is None:
        return _set_locally(deployment.data_dir, target, wanted)
    with deployment.connect() as client:
        return client.set_wanted(target, wanted)


def _set_locally(data_dir: DataDirectory, target: str, wanted: DesiredState) -> list[str]:
    """`control`, `endpoints` and `api` mean those of this machine. Without a control plane, only it is affected."""
    spec = data_dir.load()
    own = f"@{spec.machine.name}" if spec.machine else ""
    local = spec.matching(target := target.removesuffix(own))
    if local and local[0].role in ("control", "etcd"):
        return _apply_directly(data_dir, local, wanted)
    if own and target.partition("@")[0] in ("control", "etcd"):
        raise CommandFailed(
            f"run this command on the machine that hosts {target}; `sixfold status` shows which one that is"
        )
    is_on_each = bool(local) and local[0].role not in ("storage", "instance")
    try:
        with connect(data_dir.path) as control:
            return control.set_wanted(target + own if is_on_each else target, wanted)
    except NotTrusted:
        raise
    except PeerUnavailable as error:
        if not (processes := [each for each in local if each.wanted is not DesiredState.STOPPED]):
            names = ", ".join(
                [*(it.id for it in spec.processes if it.wanted is not DesiredState.STOPPED), *spec.zones]
            )
            raise CommandFailed(f"{error}, and {target!r} is no zone or process here: {names}") from None
        typer.echo("the control plane is not responding, so this was done directly on this machine", err=True)
        return _apply_directly(data_dir, processes, wanted)


def _apply_directly(
    data_dir: DataDirectory, processes: Sequence[ProcessSpec], wanted: DesiredState
) -> list[str]:
    """Apply the desired state without the control plane, and return the affected processes."""
    ids = [process.id for process in processes]
    if wanted is DesiredState.PAUSED and not (ids := list(pids.search_all(data_dir, ids))):
        raise CommandFailed("nothing to freeze: it is not running")
    spec = data_dir.change(lambda spec: spec.with_wanted(set(ids), wanted).with_unreported(ids))
    changed = [spec.process(id) for id in ids]
    for id, action in _pending_actions(data_dir, changed).items():
        if action is Action.START:
            if not pids.search(data_dir, spec.agent):  # otherwise the agent starts it
                pids.start(data_dir, id, command_line(data_dir, spec, spec.process(id)))
        elif (alive := pids.find(data_dir, id)) is not None:
            pids.send(alive.pid, pids.SIGNALS[action])
    poll_until_blocking(lambda: not _pending_actions(data_dir, changed), POLL_S, SETTLE_S_MAX)
    return ids


def _pending_actions(data_dir: DataDirectory, processes: Sequence[ProcessSpec]) -> dict[str, Action]:
    """Return the action that each process still needs to reach its desired state."""
    found, statuses = pids.search_all(data_dir, [each.id for each in processes]), []
    for each in processes:
        alive = found.get(each.id)
        pid, paused = (alive.pid, alive.paused) if alive is not None else (None, False)
        statuses.append(ProcessStatus(each.id, each.role, each.az, each.address, each.wanted, pid, paused))
    return plan_processes(statuses)
