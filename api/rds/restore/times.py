"""Points in time for restores and backtracks. Pure."""

from datetime import UTC, datetime

from proto import clusters_pb2 as pb


def microseconds(time_s: float) -> int:
    """Convert a time to microseconds, but never to 0, which means the present to the control plane."""
    return max(1, round(1e6 * time_s))


def format_time(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def earliest_restorable_s(cluster: pb.Cluster) -> float | None:
    """Return how far back a point-in-time restore reaches, in the cluster's history or in its backup."""
    return min(filter(None, (cluster.readable_since_s, cluster.backup_since_s)), default=None)


def backup_hint(cluster: pb.Cluster) -> str:
    """Return a clause for the refusal of a time, if the cluster has a backup."""
    if not cluster.backup_since_s:
        return ""
    return f"; with its backup, RestoreDBClusterToPointInTime reaches back to {format_time(cluster.backup_since_s)}"
