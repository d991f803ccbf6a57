"""Points in time for restores and backtracks. Pure."""

from datetime import UTC, datetime

from api.errors import ApiError
from proto import clusters_pb2 as pb


def microseconds(time_s: float) -> int:
    """Convert a time to microseconds, but never to 0, which means the present to the control plane."""
    return max(1, round(1e6 * time_s))


def format_time(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def too_early(code: str, cluster: pb.Cluster) -> ApiError:
    since = f", which is {format_time(cluster.readable_since_s)}" if cluster.readable_since_s else ""
    return ApiError(code, f"that time is before the earliest restorable time of {cluster.name}{since}")
