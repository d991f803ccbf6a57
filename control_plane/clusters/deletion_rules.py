"""Decides whether and when a cluster or snapshot is deleted. Every deletion starts here. Pure."""

from typing import Any

from cluster.phase import Phase, Transition
from cluster.protection import check_unprotected, cluster_in_key, cluster_record, is_protected
from control_plane.state.imports import check_no_import, import_of
from control_plane.state.rules import check_no_regions, transition
from control_plane.state.state import State


def begin_deletion(state: State, name: str) -> State:
    """Mark the cluster as being deleted, or raise Protected.

    Nothing can change the cluster after this step, so a deletion that has started always completes.
    """
    if state.phase(name) is not Phase.DELETING:
        check_unprotected(name, _record_of(state, name))
        check_no_import(state, name)
        check_no_regions(state, name, f"cannot delete {name}")
    return transition(state, name, Transition.DELETE)


def is_due(state: State, name: str, now_s: float) -> bool:
    """Has the deletion started, or the TTL expired? Deletion protection, an import or another region
    suspends the TTL.
    """
    if state.phase(name) is Phase.DELETING:
        return True
    is_over = state.spec(name).is_over(now_s) and not state.region_state(name).others
    return is_over and not is_protected(_record_of(state, name)) and not import_of(state, name)


def _record_of(state: State, name: str) -> dict[str, Any]:
    """Return the API record under the cluster's ARN. Among several, a protected one wins."""
    records = (cluster_record(each.json) for key, each in state.memos.items() if cluster_in_key(key) == name)
    return max(records, key=is_protected, default={})
