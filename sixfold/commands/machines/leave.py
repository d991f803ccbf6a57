"""Removes a machine from its deployment."""

import time
from typing import Final

from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from cluster.deployment_spec import MachineSpec, Stage
from cluster.errors import CommandFailed
from cluster.states import MachineState
from operations.text import counted
from proto import machines_pb2 as pb
from proto.status_pb2 import ClusterStatus
from runtime.data_directory import DataDirectory
from sixfold.display.machine_status import replacement_advice
from sixfold.display.output import console, on_interrupt, print_lines, print_progress
from sixfold.local.stop import stop
from volume.errors import MachineRemoved, PeerUnavailable

POLL_S: Final = 0.5
SILENCE_S_MAX: Final = 20.0
"""How long the control plane may be unreachable. The machine that leaves may host its leader."""

_NEW_SECRETS: Final = (
    "Its disk still has the SQL password and the API's access key: if you do not trust it,"
    " run `sixfold security rotate-ca` and `sixfold security rotate-passwords`."
)


def machine_named(name: str | None, own: MachineSpec | None, found: ClusterStatus) -> str:
    """Return the machine with this name or address, or else this one. Raises CommandFailed."""
    if not found.machines:
        raise CommandFailed("this deployment listens only on loopback, so it has no machine to remove")
    if name is None and own:
        return own.name
    # A lost machine may have the same address as its replacement.
    for each in sorted(found.machines, key=lambda it: it.state == MachineState.LOST):
        if name in (each.name, each.host):
            return each.name
    problem = "specify the machine" if name is None else f"no machine is named {name!r}"
    raise CommandFailed(f"{problem}; choose one of {', '.join(each.name for each in found.machines)}")


def remove_machine(
    client: ControlClient, request: pb.LeaveRequest, found: ClusterStatus, own: DataDirectory | None
) -> None:
    """Drain and remove a machine, and say what is left to do. `own` is its data directory, if it is this one."""
    machine = request.machine
    hint = f"If the removal of {machine} has started, it continues. `sixfold status` shows its progress."
    with on_interrupt(hint):
        _drain(client, request, is_own=own is not None)
    if own:
        stop(own, own.change(lambda spec: spec.with_machine(stage=Stage.LEFT)))
    console.out(
        f"Removed {machine} from the deployment. {own.path if own else 'Its data directory'} can be deleted."
    )
    console.out(_NEW_SECRETS)
    if request.lost:
        print_lines(replacement_advice(next(each for each in found.machines if each.name == machine), found))


def _drain(client: ControlClient, request: pb.LeaveRequest, *, is_own: bool) -> None:
    """Wait until the machine is removed, and print a line whenever the remaining work changes."""
    with console.status(f"checking whether {request.machine} is reachable"):
        reply, shown, responded_s = client.ask(request, pb.LeaveReply, SLOW_S_MAX), "", time.monotonic()
    with console.status(f"removing {request.machine}"):
        while not reply.removed:
            left = f"{counted(reply.segments, 'segment')} and {counted(reply.instances, 'instance')}"
            if shown != (shown := left):
                print_progress(f"  {left} left on {request.machine}")
            time.sleep(POLL_S)
            try:
                reply, responded_s = client.ask(request, pb.LeaveReply, SLOW_S_MAX), time.monotonic()
            except PeerUnavailable as error:
                if is_own and isinstance(error, MachineRemoved):
                    return
                if time.monotonic() - responded_s > SILENCE_S_MAX:
                    raise CommandFailed(f"{error}; the removal of {request.machine} continues") from error
