"""The list of clusters, snapshots and the volumes that are kept for them."""

from collections.abc import Sequence
from typing import Any

from rich.table import Table

from cluster import volume_names
from cluster.engine import parse_engine_name
from operations.times import format_time
from proto.control_pb2 import ClusterFacts
from sixfold.display.output import new_table, size_text


def clusters_table(found: Sequence[ClusterFacts]) -> Table:
    ends = ["expires"] if any(each.expires_s for each in found) else []
    sizes = ("own", "shared", "live", "history")
    table = new_table("name", "engine", "address", "instances", "source", *sizes, "since", *ends)
    for each in found:
        table.add_row(*_row(each)[: len(table.columns)])
    return table


def _row(cluster: ClusterFacts) -> list[str]:
    volume, kind = cluster.volume, _kind(cluster)
    words = {
        "member": f"volume of {cluster.member}",
        "past": f"{cluster.past_of} until {format_time(cluster.past_until_s)}",
        "cluster": "stopped" if cluster.stopped else cluster.endpoint + " (paused)" * cluster.paused,
    }
    return [
        volume.name,
        parse_engine_name(volume.engine),
        words.get(kind, kind),
        ", ".join(cluster.instance) or ("none" if kind == "cluster" else ""),
        volume.source,
        size_text(volume.own_bytes),
        size_text(volume.shared_bytes),
        size_text(volume.live_bytes),
        size_text(volume.history_bytes),
        *(format_time(each) if each else "" for each in (volume.readable_since_s, cluster.expires_s)),
    ]


def cluster_object(cluster: ClusterFacts) -> dict[str, Any]:
    volume = cluster.volume
    return {
        "name": volume.name,
        "kind": _kind(cluster),
        "engine": parse_engine_name(volume.engine),
        "endpoint": cluster.endpoint or None,
        "instances": list(cluster.instance),
        "stopped": cluster.stopped,
        "paused": cluster.paused,
        "source": volume.source or None,
        "own_bytes": volume.own_bytes,
        "shared_bytes": volume.shared_bytes,
        "live_bytes": volume.live_bytes,
        "history_bytes": volume.history_bytes,
        "window_s": volume.window_s,
        "readable_since_s": volume.readable_since_s or None,
        "expires_s": cluster.expires_s or None,
    }


def _kind(cluster: ClusterFacts) -> str:
    if cluster.is_cluster or cluster.instance:
        return "cluster"
    if cluster.member:
        return "member"
    if cluster.past_of:
        return "past"
    is_named = cluster.volume.ready and not volume_names.is_creating(cluster.volume.name)
    return "snapshot" if is_named else "not ready"
