"""Points in time for restores and backtracks. Pure."""

from datetime import UTC, datetime

from api.errors import ApiError
from proto import clusters_pb2 as pb


def microseconds(time_s: float) -> int:
    """Convert a time to microseconds, but never to 0, which means the present to the control plane."""
    return max(1, round(1e6 * time_s))


def format_time(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def earliest_restorable_s(cluster: pb.Cluster) -> float | None:
    """Return how far back a point-in-time restore reaches, in the cluster's history or in its backup."""
    return min(filter(None, (cluster.readable_since_s, cluster.backup_since_s)), default=None)


def too_early(code: str, cluster: pb.Cluster, since_s: float | None) -> ApiError:
    text = f"that time is before the earliest restorable time of {cluster.name}"
    if since_s:
        text += f", which is {format_time(since_s)}"
    if (earliest_s := earliest_restorable_s(cluster)) and earliest_s != since_s:
        text += f"; with its backup, RestoreDBClusterToPointInTime reaches back to {format_time(earliest_s)}"
    return ApiError(code, text)
