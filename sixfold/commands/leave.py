"""`sixfold leave`: removes a machine from its deployment, or a region from its global database."""

import time
from typing import Annotated, Final

import typer

from launcher.data_directory import DataDirectory, MachineSpec, Stage
from proto import machines_pb2 as pb
from proto.status_pb2 import ClusterStatus
from sixfold.control_client import SLOW_S_MAX, ControlClient
from sixfold.display.machine_status import replacement_advice
from sixfold.display.output import console, counted, on_interrupt
from sixfold.display.region_status import is_secondary, own_cluster_option
from sixfold.errors import CommandFailed
from sixfold.local.stop import stop
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from sixfold.regions import leave_region
from volume.errors import MachineRemoved, PeerUnavailable
from volume.ids import MAIN_VOLUME

POLL_S: Final = 0.5
SILENCE_S_MAX: Final = 20.0
"""How long the control plane may be unreachable. The machine that leaves may host its leader."""

_NEW_SECRETS: Final = (
    "The removed machine still has the SQL password and the API's access key. If you do not trust it,"
    " rotate both; this needs downtime.\n"
    "On a remaining machine, in the parent of its data directory:\n"
    "  sixfold down --all\n"
    "  openssl rand -hex 16 > .sixfold/password\n"
    "  rm .sixfold/api/credentials\n"
    "  sixfold up --detach\n"
    "Then copy both files to every other machine, and run `sixfold up --detach` there. See"
    " docs/operate/security.md."
)


Name = Annotated[
    str | None,
    typer.Argument(
        metavar="[MACHINE_OR_REGION]", help="Another machine, or a region that is permanently lost."
    ),
]
Lost = Annotated[
    bool,
    typer.Option(
        "--lost",
        help="The machine is permanently lost: remove it without draining, even if it is the last"
        " of its zone.",
    ),
]
TemporaryNodes = Annotated[
    bool,
    typer.Option(
        "--stand-ins",
        "--stand-ins",
        help="Allow removing the last machine of a zone. Other machines then run temporary storage"
        " nodes for that zone.",
    ),
]


def leave(
    name: Name = None,
    lost: Lost = False,
    temporary_nodes: TemporaryNodes = False,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Remove a machine from its deployment, or detach a secondary region.

    A machine's segments and instances first move to other machines, without
    downtime. A detached region keeps its data, and starts to accept writes.
    """
    folder = DataDirectory(dir)
    own = None if control else folder.load().machine
    with connect(dir, control) as client:
        machine = _resolve_machine(name, own, found := client.status(cluster))
        if machine is None:
            if lost or temporary_nodes:
                raise CommandFailed(
                    "--lost and --stand-ins apply only to machines: `sixfold status` lists them"
                )
            return leave_region(client, cluster, name)
        is_own = own is not None and own.name == machine
        request = pb.LeaveRequest(machine=machine, temporary_nodes=temporary_nodes or lost, lost=lost)
        hint = f"If the removal of {machine} has started, it continues. `sixfold status` shows its progress."
        with on_interrupt(hint):
            _drain(client, request, is_own=is_own)
    if is_own:
        stop(folder, folder.change(lambda spec: spec.with_machine(stage=Stage.LEFT)))
    console.out(
        f"Removed {machine} from the deployment. {folder.path if is_own else 'Its data directory'} can"
        " be deleted."
    )
    console.out(_NEW_SECRETS)
    if lost:
        gone = next(each for each in found.machines if each.name == machine)
        console.out("\n".join(replacement_advice(gone, found)))


def _resolve_machine(name: str | None, own: MachineSpec | None, found: ClusterStatus) -> str | None:
    """Return the machine that the user means, or None if the name means a region."""
    if name is None:
        if found.machines and is_secondary(found) and own:
            raise CommandFailed(
                f"specify what to remove: this machine (`sixfold leave {own.name}`), or this whole"
                f" region (`sixfold leave {found.regions.own}{own_cluster_option(found.regions)}`)"
            )
        return own.name if own else None
    if any(each.name == name for each in found.regions.members) or not found.machines:
        return None
    # A lost machine may have the same address as its replacement.
    for each in sorted(found.machines, key=lambda it: it.state == "lost"):
        if name in (each.name, each.host):
            return each.name
    names = [each.name for each in found.machines] + [each.name for each in found.regions.members]
    raise CommandFailed(f"no machine or region is named {name!r}; choose one of {', '.join(names)}")


def _drain(client: ControlClient, request: pb.LeaveRequest, *, is_own: bool) -> None:
    """Wait until the machine is removed, and print a line whenever the remaining work changes."""
    with console.status(f"checking whether {request.machine} is reachable"):
        reply, shown, responded_s = client.ask(request, pb.LeaveReply, SLOW_S_MAX), "", time.monotonic()
    with console.status(f"removing {request.machine}"):
        while not reply.removed:
            left = f"{counted(reply.segments, 'segment')} and {counted(reply.instances, 'instance')}"
            if shown != (shown := left):
                console.out(f"  {left} left on {request.machine}")
            time.sleep(POLL_S)
            try:
                reply, responded_s = client.ask(request, pb.LeaveReply, SLOW_S_MAX), time.monotonic()
            except PeerUnavailable as error:
                if is_own and isinstance(error, MachineRemoved):
                    return
                if time.monotonic() - responded_s > SILENCE_S_MAX:
                    raise CommandFailed(f"{error}; the removal of {request.machine} continues") from error
