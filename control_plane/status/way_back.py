"""Describes a cluster's way back for `status`, `clusters show` and the console."""

from control_plane.state.state import State
from control_plane.state.volumes.ways_back import way_back
from proto.status_pb2 import ClusterStatus, WayBack


def way_back_message(state: State, cluster: str) -> WayBack | None:
    if (record := way_back(state, cluster)) is None or record.left is None:
        return None
    return WayBack(time_s=record.left[1], expires_s=record.left[1] + record.volume.window_s)


def add_way_back(status: ClusterStatus, state: State, cluster: str, now_s: float) -> None:
    """Add the way back, or for one retention window the time at which a full disk has deleted it."""
    if found := way_back_message(state, cluster):
        status.way_back.CopyFrom(found)
    elif state.has_volume(cluster):
        record = state.record(cluster)
        if record.way_back_lost_s and now_s < record.way_back_lost_s + record.volume.window_s:
            status.way_back_lost_s = record.way_back_lost_s
