"""The list of clusters, snapshots and the volumes that are kept for them."""

from collections.abc import Mapping, Sequence
from typing import Any

from rich.table import Table

from cluster import volume_names
from cluster.engine import parse_engine_name
from operations.times import format_time
from proto.control_pb2 import ClusterFacts
from sixfold.branches.links import BranchState
from sixfold.display.output import size_text, text_table


def clusters_table(found: Sequence[ClusterFacts], branches: Mapping[str, BranchState]) -> Table:
    ends = ["expires"] if any(each.expires_s for each in found) else []
    sizes = ("own", "shared", "live", "history")
    headings = ["name", "engine", "address", "instances", "source", *sizes, "since", *ends]
    rows = [_row(cluster)[: len(headings)] for cluster in found]
    if branches:
        names_repository = len({branch.git_dir for branch in branches.values()}) > 1
        headings.insert(1, "branch")
        for row in rows:
            row.insert(1, _branch_text(branches[row[0]], names_repository) if row[0] in branches else "")
    return text_table(headings, rows)


def _branch_text(branch: BranchState, names_repository: bool) -> str:
    if branch.is_gone is None:
        return f"{branch.name} (cannot read {branch.repository})"
    text = f"{branch.name} in {branch.repository}" if names_repository else branch.name
    return f"{text} (gone)" if branch.is_gone else text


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


def cluster_object(cluster: ClusterFacts, branch: BranchState | None) -> dict[str, Any]:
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
        "branch": branch and branch.name,
        "repository": branch and branch.repository,
        "branch_gone": branch and branch.is_gone,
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
