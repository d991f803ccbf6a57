"""Rewinds a cluster in place."""

from datetime import UTC, datetime

from clients.deployment.control_client import SLOW_S_MAX, ControlClient
from clients.deployment.readiness import wait_for_writer
from operations.clusters.creation import explaining_early_times
from proto import control_pb2 as pb


def find_restore_point(client: ControlClient, cluster: str, time_us: int) -> int:
    """Return the time of the commit that a backtrack would return to."""
    with explaining_early_times(client, cluster):
        request = pb.FindPointRequest(volume=cluster, at=pb.Moment(time_us=time_us))
        return client.ask(request, pb.FindPointReply, SLOW_S_MAX).landed.time_us


def backtrack_cluster(client: ControlClient, cluster: str, time_us: int) -> pb.BacktrackReply:
    """Backtrack the cluster, and return once its writer serves again."""
    with explaining_early_times(client, cluster):
        reply = client.ask(
            pb.BacktrackRequest(cluster=cluster, time_us=time_us), pb.BacktrackReply, SLOW_S_MAX
        )
    wait_for_writer(client, reply.term, cluster)
    return reply


def with_offset(time_s: float) -> str:
    """Format a local time with its UTC offset, so that it is unambiguous across zones and daylight saving
    time.
    """
    return str(datetime.fromtimestamp(time_s, UTC).astimezone())
