"""Creates a cluster or a clone, and waits until it serves."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from launcher.data_directory import DataDirectory
from operations.deployment.control_client import SLOW_S_MAX, ControlClient
from operations.deployment.readiness import StillStarting, wait_until_ready
from operations.errors import CommandFailed, Interrupted
from operations.reporting import command
from operations.times import format_time
from proto.clusters_pb2 import MakeClusterReply, MakeClusterRequest
from proto.status_pb2 import ClusterStatus
from volume.errors import LsnCollected


def make_cluster(client: ControlClient, request: MakeClusterRequest) -> MakeClusterReply:
    """Create a cluster with a writer: a clone, or an empty one if the request has no source."""
    if not client.token:  # a clone token may not ask about `main`
        client.status()  # raises if the control plane is too old for this
    request.with_writer = True
    with explaining_early_times(client, request.source):
        return client.ask(request, MakeClusterReply, SLOW_S_MAX)


def wait_for_new_cluster(
    client: ControlClient, instance: str, new: str, dir: Path, control: str | None
) -> ClusterStatus:
    try:
        return wait_until_ready(DataDirectory(dir), instance, client, new)
    except (StillStarting, Interrupted):
        raise
    except CommandFailed as error:
        raise CommandFailed(
            f"{error}; remove {new} with `{command('clusters delete', new, dir=dir, control=control)}`"
        ) from error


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
