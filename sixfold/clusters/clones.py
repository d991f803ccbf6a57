"""The steps that `clusters create`, `clone`, `restore`, `backtrack` and `sql --at` share."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.engine import parse_engine_name
from cluster.engines.software import parse_version
from launcher.data_directory import DataDirectory
from operations.clusters.catch_up import catch_up
from operations.clusters.software import described
from operations.deployment.control_client import SLOW_S_MAX, ControlClient
from operations.deployment.readiness import StillStarting, wait_until_ready
from operations.errors import CommandFailed
from operations.times import format_time, format_time_us, parse_time_us
from proto.capacity_pb2 import Capacity
from proto.clusters_pb2 import MakeClusterReply, MakeClusterRequest
from proto.control_pb2 import Moment
from proto.status_pb2 import ClusterStatus
from sixfold.clusters.upgrades import upgrade_clone
from sixfold.display.command_hints import command
from sixfold.display.disabled import print_copy_json, print_disabled
from sixfold.display.output import console, print_lines, text_output
from sixfold.engines import writer_connection_lines
from sixfold.options import connect
from volume.errors import LsnCollected
from volume.ids import MAIN_VOLUME

ClusterMaker = Callable[[ControlClient, MakeClusterRequest], MakeClusterReply]


def make_cluster(client: ControlClient, request: MakeClusterRequest) -> MakeClusterReply:
    """Create a cluster with a writer: a clone, or an empty one if the request has no source."""
    client.status()  # raises if the control plane is too old for this
    request.with_writer = True
    with explaining_early_times(client, request.source):
        return client.ask(request, MakeClusterReply, SLOW_S_MAX)


def wait_for_new_cluster(
    client: ControlClient, instance: str, new: str, dir: Path, control: str | None
) -> ClusterStatus:
    try:
        return wait_until_ready(DataDirectory(dir), instance, client, new)
    except StillStarting:
        raise
    except CommandFailed as error:
        raise CommandFailed(
            f"{error}; remove {new} with `{command('clusters delete', new, dir=dir, control=control)}`"
        ) from error


def clone_and_report(
    source: str,
    new: str,
    dir: Path,
    control: str | None,
    *,
    at: str | None = None,
    ttl_s: int = 0,
    capacity: Capacity | None = None,
    upgrade: str | None = None,
    make: ClusterMaker = make_cluster,
    as_json: bool,
) -> None:
    """Clone a cluster or a snapshot, wait until the clone serves, and print how to connect."""
    started_s, source = time.monotonic(), source or MAIN_VOLUME
    with connect(dir, control) as client, text_output(as_json=as_json):
        if upgrade is not None:
            parse_version(parse_engine_name(described(client, source).engine), upgrade)
        catch_up(client, source, at)
        request = MakeClusterRequest(
            name=new, source=source, at=Moment(time_us=parse_time_us(at)), ttl_s=ttl_s, capacity=capacity
        )
        created = make(client, request)
        expiry_times = (
            [each.expires_s for each in client.clusters() if each.volume.name == new] if ttl_s else []
        )
        status = wait_for_new_cluster(client, created.instance, new, dir, control)
        if upgrade is not None:
            status = upgrade_clone(client, status, new, upgrade)
        restore_point, elapsed_s = format_time_us(created.landed.time_us), time.monotonic() - started_s
        console.out(f"Created {new}, a clone of {source} as of {restore_point}, in {elapsed_s:.1f} s.")
        for expires_s in expiry_times:
            console.out(f"It will be deleted at {format_time(expires_s)}.")
        print_disabled(status)
        print_lines(writer_connection_lines(status, DataDirectory(dir)))
    if as_json:
        print_copy_json(new, created.landed.time_us, status)


@contextmanager
def explaining_early_times(client: ControlClient, source: str) -> Iterator[None]:
    """Turn the error for a time that is too early into one that names the earliest restorable time."""
    try:
        yield
    except LsnCollected as error:
        earliest_times = [
            each.volume.readable_since_s
            for each in client.clusters()
            if source in (each.volume.name, each.past_of) and each.volume.readable_since_s
        ]
        if not earliest_times:
            raise
        raise CommandFailed(
            f"the earliest restorable time of {source} is {format_time(min(earliest_times))}"
        ) from error
