"""`sixfold capacity`: shows or changes the gateway, the ACU range and auto-pause."""

from typing import Annotated

from cluster.capacity import ACU_STEP
from proto.status_pb2 import ClusterStatus
from sixfold.capacity import (
    MAX_ACU_HELP,
    MIN_ACU_HELP,
    Gateway,
    PauseAfter,
    QuietClients,
    apply_capacity,
    capacity_option,
    capacity_request,
)
from sixfold.display.capacity_status import pause_lines
from sixfold.display.output import console, print_lines
from sixfold.errors import CommandFailed
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from volume.errors import no_such_cluster
from volume.ids import MAIN_VOLUME


def capacity(
    min_acu: Annotated[
        float | None, capacity_option("--min", "--min-acu", metavar="ACUS", help=MIN_ACU_HELP)
    ] = None,
    max_acu: Annotated[
        float | None, capacity_option("--max", "--max-acu", metavar="ACUS", help=MAX_ACU_HELP)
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
    with connect(dir, control) as client:
        if all(each.name != cluster or each.is_snapshot for each in client.describe()):
            raise CommandFailed(no_such_cluster(cluster))
        if spec is not None:
            apply_capacity(client, cluster, spec, is_here=control is None)
        status = client.status(cluster)
    print_lines(_summary(status))
    if gateway is False and status.gateway.at_endpoint:
        console.out(
            f"The gateway stays enabled, because auto-pause needs it. `--min {ACU_STEP}` disables auto-pause."
        )


def _summary(status: ClusterStatus) -> list[str]:
    range = status.capacity
    limit = f"{range.min_acu:g} to {range.max_acu:g} ACUs" if range.max_acu else "unlimited"
    return [
        f"Capacity of {status.cluster}: {limit}.",
        *([] if range.HasField("pause_after_s") else ["Auto-pause is disabled."]),
        *pause_lines(status),
        *([] if status.gateway.at_endpoint else ["The gateway is disabled."]),
    ]
