"""`sixfold capacity`, and its options on other commands: the gateway, the ACU range and auto-pause."""

import math
import time
from typing import Annotated, Final

import typer

from clients.capacity import capacity_from
from cluster.capacity import ACU_STEP, PAUSE_AFTER_S_MAX, check_capacity
from proto.capacity_pb2 import Capacity, SetCapacityRequest
from proto.status_pb2 import ClusterStatus
from sixfold.control_client import ControlClient
from sixfold.display.output import console
from sixfold.display.pause_status import pause_lines
from sixfold.errors import CommandFailed
from sixfold.local.readiness import READY_S_MAX
from sixfold.local.settings import is_taken
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, control_address
from sixfold.parsing.times import parse_duration
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME

_MIN: Final = "Minimum capacity of an instance, in steps of 0.5 ACU. 0 enables auto-pause."
_MAX: Final = "Maximum capacity of an instance; 0 means no limit."
_PANEL: Final = "Serverless and gateway"

Gateway = Annotated[
    bool | None,
    typer.Option(
        "--gateway/--no-gateway",
        show_default=False,
        help="Serve the cluster endpoint through the gateway, which keeps sessions open during a failover.",
        rich_help_panel=_PANEL,
    ),
]
MinAcu = Annotated[float | None, typer.Option(metavar="ACUS", help=_MIN, rich_help_panel=_PANEL)]
MaxAcu = Annotated[float | None, typer.Option(metavar="ACUS", help=_MAX, rich_help_panel=_PANEL)]
PauseAfter = Annotated[
    str | None,
    typer.Option(
        metavar="LENGTH", help="Idle time before auto-pause. Default: '5 minutes'.", rich_help_panel=_PANEL
    ),
]
QuietClients = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME",
        help="An application whose connections do not resume the cluster. Repeatable, or"
        " comma-separated; '' clears the list.",
        rich_help_panel=_PANEL,
    ),
]


def capacity_request(
    gateway: bool | None,
    min_acu: float | None,
    max_acu: float | None,
    pause_after: str | None,
    quiet_clients: list[str] | None,
) -> Capacity | None:
    """Return the requested capacity settings, or None if no option was given."""
    spec = Capacity(gateway=gateway, min_acu=min_acu, max_acu=max_acu)
    if pause_after is not None:
        length = f"{pause_after} s" if pause_after.strip().isdecimal() else pause_after
        spec.pause_after_s = min(math.ceil(parse_duration(length).total_seconds()), PAUSE_AFTER_S_MAX + 1)
    if quiet_clients:
        names = (name.strip() for each in quiet_clients for name in each.split(","))
        spec.quiet_clients.CopyFrom(Capacity.Names(all=dict.fromkeys(filter(None, names))))
    return spec if spec.ListFields() else None


def check_new_capacity(spec: Capacity | None) -> None:
    """Validate the capacity settings of a cluster that does not exist yet."""
    if spec is not None:
        check_capacity(capacity := capacity_from(spec))
        if not capacity.pauses and (spec.HasField("pause_after_s") or capacity.quiet_clients):
            raise CommandFailed("--pause-after and --quiet-clients require auto-pause: add --min-acu 0")


def apply(
    client: ControlClient, cluster: str, spec: Capacity, *, is_here: bool, restart: bool = False
) -> None:
    """Change the capacity, and wait until clients can connect again. `is_here` means that the cluster runs on
    this machine.
    """
    client.change_capacity(SetCapacityRequest(cluster=cluster, capacity=spec, restart=restart))
    give_up_at = time.monotonic() + READY_S_MAX
    while not _is_settled(client, cluster, is_here=is_here):
        if time.monotonic() > give_up_at:
            raise CommandFailed(
                f"the capacity of {cluster} was changed, but the cluster is not available yet: see"
                " `sixfold status`"
            )
        client.wait_for_change()


def _is_settled(client: ControlClient, cluster: str, *, is_here: bool) -> bool:
    found = next((each for each in client.describe() if each.name == cluster), None)
    if found is None or found.stopped or found.paused:
        return True
    writers = [each for each in found.instance if each.writes]
    if not all(each.serves and not each.restarting for each in writers):
        return False
    # On loopback, the gateway can bind the cluster endpoint only after the writer has released it.
    is_local = is_here and found.endpoint.startswith("127.")
    return not (writers and is_local) or is_taken(found.endpoint)


def capacity(
    min_acu: Annotated[
        float | None, typer.Option("--min", "--min-acu", metavar="ACUS", help=_MIN, rich_help_panel=_PANEL)
    ] = None,
    max_acu: Annotated[
        float | None, typer.Option("--max", "--max-acu", metavar="ACUS", help=_MAX, rich_help_panel=_PANEL)
    ] = None,
    gateway: Gateway = None,
    pause_after: PauseAfter = None,
    quiet_clients: QuietClients = None,
    dir: Dir = DEFAULT_DIR,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Show or change a cluster's capacity range, auto-pause and gateway.

    On a single machine, enabling or disabling the gateway restarts the writer,
    so clients may have to reconnect.
    """
    spec = capacity_request(gateway, min_acu, max_acu, pause_after, quiet_clients)
    with ControlClient(control_address(dir, control)) as client:
        if all(each.name != cluster or each.is_snapshot for each in client.describe()):
            raise CommandFailed(no_such_cluster(cluster))
        if spec is not None:
            apply(client, cluster, spec, is_here=control is None)
        found = client.status(cluster)
    for line in _summary(found):
        console.out(line)
    if gateway is False and found.gateway.at_endpoint:
        console.out(
            f"The gateway stays enabled, because auto-pause needs it. `--min {ACU_STEP}` disables auto-pause."
        )


def _summary(found: ClusterStatus) -> list[str]:
    range = found.capacity
    limit = f"{range.min_acu:g} to {range.max_acu:g} ACUs" if range.max_acu else "unlimited"
    return [
        f"Capacity of {found.cluster}: {limit}.",
        *([] if range.HasField("pause_after_s") else ["Auto-pause is disabled."]),
        *pause_lines(found),
        *([] if found.gateway.at_endpoint else ["The gateway is disabled."]),
    ]
