"""`sixfold add-reader`, `remove-reader`, `failover` and `events`: commands about db instances."""

import time
from typing import Annotated

import typer

from launcher.data_directory import DataDirectory
from proto.clusters_pb2 import GetEventsReply, GetEventsRequest
from proto.control_pb2 import AddInstanceReply, AddInstanceRequest, RemoveInstanceRequest
from sixfold.control_client import SLOW_S_MAX, ControlClient
from sixfold.display.output import console
from sixfold.display.region_status import primary_changes
from sixfold.local.readiness import wait_for_writer, wait_until_ready
from sixfold.options import DEFAULT_DIR, Cluster, Control, Dir, connect
from sixfold.parsing.times import format_time
from volume.ids import MAIN_VOLUME
from volume.limits import TIER_DEFAULT, TIER_MAX


def add_reader(
    dir: Dir = DEFAULT_DIR,
    az: Annotated[
        str | None,
        typer.Option(metavar="AZ", help="Availability zone. Default: the one with the fewest instances."),
    ] = None,
    tier: Annotated[
        int,
        typer.Option(
            min=0, max=TIER_MAX, help="Promotion tier. A failover promotes a reader of the lowest tier."
        ),
    ] = TIER_DEFAULT,
    cluster: Cluster = MAIN_VOLUME,
    control: Control = None,
) -> None:
    """Add a reader (read replica) to a cluster.

    A reader shares the writer's volume, so it starts in about a second at any
    database size. If the writer is lost, a reader is promoted. In a cluster
    without instances, the new instance becomes the writer.
    """
    started_s = time.monotonic()
    with connect(dir, control) as client:
        client.status()  # raises if the control plane is too old for this
        # Unlike MakeInstance, AddInstance returns the name that the control plane chooses.
        request = AddInstanceRequest(cluster=cluster, az=az or "", tier=tier)
        added = client.ask(request, AddInstanceReply, SLOW_S_MAX)
        status = wait_until_ready(DataDirectory(dir), added.instance, client, cluster)
    role = "writer" if status.writer == added.instance else "reader"
    console.out(
        f"Added {role} {added.instance} ({added.az}, {added.sql}) in {time.monotonic() - started_s:.1f} s."
    )


def remove_reader(
    reader: Annotated[str, typer.Argument(metavar="ID", help="An instance such as db2.")],
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
) -> None:
    """Stop a reader, and remove it from its cluster."""
    with connect(dir, control) as client:
        client.change(RemoveInstanceRequest(instance=reader))  # unlike DropInstance, it refuses the writer
    console.out(f"Removed {reader}.")


def failover(
    to: Annotated[
        str | None, typer.Option(metavar="ID", help="The instance to promote. Default: the best reader.")
    ] = None,
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
) -> None:
    """Switch over: promote another instance to writer. The old writer becomes a reader."""
    with connect(dir, control) as client:
        started_s = time.monotonic()
        _, term = client.fail_over(to or "", cluster)
        writer = wait_for_writer(client, term, cluster)
    console.out(f"Promoted {writer} to writer in {time.monotonic() - started_s:.1f} s.")


def events(
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
    cluster: Cluster = MAIN_VOLUME,
    everything: Annotated[
        bool, typer.Option("--all", help="Show the events of all clusters, instances and snapshots.")
    ] = False,
) -> None:
    """List each change of writer or primary region, with its time, reason and downtime."""
    with connect(dir, control) as client:
        if everything:
            found = client.ask(GetEventsRequest(), GetEventsReply).event
            lines = [(each.time_s, f"{each.subject}: {each.message}") for each in found]
        else:
            lines = _writer_changes(client, cluster)
    for time_s, line in sorted(lines, key=lambda each: each[0]):
        console.out(f"{format_time(time_s)}  {line}")


def _writer_changes(client: ControlClient, cluster: str) -> list[tuple[float, str]]:
    writers = client.writers(cluster)
    lines = primary_changes(client.status(cluster).regions)
    for each in reversed(writers):
        took = "not yet" if each.served_at_s is None else f"{each.served_at_s - each.lost_at_s:.1f} s"
        lines.append((each.lost_at_s, f"{each.writer:6} writer  {took:>8}  {each.reason}"))
    return lines
