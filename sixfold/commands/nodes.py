"""`sixfold add-node`, `drain` and `remove-node`: add and remove storage nodes online."""

import time
from pathlib import Path
from typing import Annotated, Final

import typer
from rich.status import Status

from launcher.data_directory import DataDirectory, DeploymentSpec, ProcessSpec
from launcher.local_instances import check_zone, emptiest_zone
from proto import status_pb2 as pb
from proto.control_pb2 import AddNodeReply, AddNodeRequest, DrainReply, DrainRequest, RemoveNodeRequest
from sixfold.control_client import ControlClient
from sixfold.display.output import console, counted, on_interrupt
from sixfold.display.status_tables import copy_progress, segment_name
from sixfold.errors import CommandFailed
from sixfold.local.layout import HOST, next_storage
from sixfold.local.readiness import status_with_retry, wait_until_ready
from sixfold.local.settings import is_taken
from sixfold.options import DEFAULT_DIR, Control, Dir, connect

POLL_S: Final = 0.25
STUCK_S: Final = 3.0
"""The command stops waiting if no segment could move for this long.

The control plane plans twice a second.
"""


def add_node(
    dir: Dir = DEFAULT_DIR,
    az: Annotated[
        str | None,
        typer.Option(metavar="AZ", help="Availability zone. Default: the one with the fewest storage nodes."),
    ] = None,
    id: Annotated[
        str | None, typer.Option(metavar="ID", help="For a node on another machine: its name.")
    ] = None,
    address: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="For a node on another machine: its listen address."),
    ] = None,
    control: Control = None,
) -> None:
    """Add a storage node.

    The command starts a node with the next name, on free ports. The node
    receives segments when the volume grows, when another node fails or is
    drained, and when a node in its zone holds at least two more than it does.

    If you manage the processes yourself, start the node first. Then register it
    with --id, --az, --address and --control.
    """
    data_dir = DataDirectory(dir)
    if (id, address, control) == (None, None, None) and not data_dir.load().machine:
        added = _start_node(data_dir, az)
        console.out(f"Added storage node {added.id} in {added.az} at {added.address}.")
    elif (id, address) == (None, None) and _has_machines(dir, control):
        with connect(dir, control) as client:
            placed = client.ask(AddNodeRequest(az=az or ""), AddNodeReply)
            wait_until_ready(data_dir, placed.node, client)
        console.out(f"Added storage node {placed.node} in {placed.az} at {placed.address}.")
    elif id and az and address and control:
        with connect(dir, control) as client:
            client.ask(AddNodeRequest(node=id, az=az, address=address), AddNodeReply)
        console.out(f"Added storage node {id} in {az}.")
    else:
        raise typer.BadParameter("a node on another machine requires --id, --az, --address and --control")


def _has_machines(dir: Path, control: str | None) -> bool:
    with connect(dir, control) as client:
        return bool(client.status().machines)


def _start_node(data_dir: DataDirectory, az: str | None) -> ProcessSpec:
    """Start another storage node in a local deployment, and return once it responds."""

    def add(spec: DeploymentSpec) -> DeploymentSpec:
        zone = az or emptiest_zone(spec, "storage")
        return spec.with_process(next_storage(spec, zone, lambda port: not is_taken(f"{HOST}:{port}")))

    spec = data_dir.load()
    check_zone(spec, az)
    with connect(data_dir.path) as control:
        control.status()  # raises if no control plane would start the process
        added = data_dir.change(add).of_role("storage")[-1]
        control.ask(AddNodeRequest(node=added.id, az=added.az, address=added.address), AddNodeReply)
        wait_until_ready(data_dir, added.id, control)
    return added


def drain(
    node: Annotated[str, typer.Argument(metavar="NODE", help="A storage node such as s3.")],
    dir: Dir = DEFAULT_DIR,
    undo: Annotated[
        bool, typer.Option("--undo", help="Cancel the drain, so that the node accepts segments again.")
    ] = False,
    control: Control = None,
) -> None:
    """Move all segments of a storage node to other nodes, without downtime.

    The command returns when the node is empty, and ready for `sixfold
    remove-node`. The drain continues after Ctrl-C. Exit status 1 means that no
    other node has room.
    """
    with connect(dir, control) as client:
        left = client.ask(DrainRequest(node=node, undo=undo), DrainReply).segments
        if undo:
            console.out(f"{node} accepts segments again.")
            return
        if left:
            moves = f"Moving {counted(left, 'segment')} of {node} to other nodes."
            console.out(f"{moves} The drain continues after Ctrl-C.")
            hint = f"The drain continues. Cancel it with `sixfold drain {node} --undo`."
            with on_interrupt(hint), console.status(f"draining {node}") as spinner:
                _watch_drain(node, client, spinner)
    console.out(f"Drained {node}: it holds no segments.")


def remove_node(
    node: Annotated[str, typer.Argument(metavar="NODE", help="A storage node such as s7.")],
    dir: Dir = DEFAULT_DIR,
    control: Control = None,
) -> None:
    """Remove a storage node that holds no segments.

    Run `sixfold drain` first. A lost node holds none once its segments have been
    replaced. If Sixfold started the node, this stops its process and deletes its
    directory; otherwise, stop it yourself.
    """
    with connect(dir, control) as client:
        client.change(RemoveNodeRequest(node=node))
    console.out(f"Removed {node}.")


def _watch_drain(node: str, control: ControlClient, spinner: Status) -> None:
    """Return when the node holds no segment. Raises CommandFailed if none of its segments can move."""
    printed: dict[str, str] = {}
    stuck_since = time.monotonic()
    while True:
        status = status_with_retry(control)
        for each in status.changes:
            if each.from_ == node and printed.get(name := segment_name(each)) != each.to:
                printed[name] = each.to
                console.out(f"  {name}  {node} -> {each.to}")
        node_status = next((each for each in status.nodes if each.id == node), None)
        if node_status is None or not node_status.segments:
            return
        if not node_status.draining:
            raise CommandFailed(
                f"the drain of {node} was cancelled; {counted(node_status.segments, 'segment')} left there"
            )
        if len(node_status.stuck) < node_status.segments:
            stuck_since = time.monotonic()
        elif time.monotonic() - stuck_since > STUCK_S:
            raise CommandFailed(no_room_message(node_status))
        spinner.update(progress(node_status, status))
        time.sleep(POLL_S)


def progress(node_status: pb.Node, status: pb.ClusterStatus) -> str:
    changes = [each for each in status.changes if each.from_ == node_status.id]
    moves = ", ".join(f"{segment_name(each)} -> {each.to}: {copy_progress(each)}" for each in changes)
    return f"{counted(node_status.segments, 'segment')} left on {node_status.id}. {moves or waiting_for(node_status.id, status)}"


def waiting_for(node: str, status: pb.ClusterStatus) -> str:
    """Return why no segment is moving at the moment."""
    groups = {each.group for each in status.segments if each.node == node}
    unhealthy = [
        f"{segment_name(each)} on {each.node} is {each.state}"
        for each in status.segments
        if each.group in groups and each.state not in ("ok", "behind")
    ]
    return (
        f"A segment moves only when all segments of its group are healthy: {', '.join(unhealthy[:3])}"
        if unhealthy
        else ""
    )


def no_room_message(node_status: pb.Node) -> str:
    return (
        f"cannot move {counted(node_status.segments, 'segment')} of {node_status.id}: no other node has room, because a"
        f" node holds at most one segment of a group, and a zone two. Run `sixfold add-node --az {node_status.az}`"
        f" to let the drain continue, or cancel it with `sixfold drain {node_status.id} --undo`"
    )
