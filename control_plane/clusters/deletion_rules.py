"""Decides whether and when a cluster or snapshot is deleted. Every deletion starts here. Pure."""

from cluster.phase import Phase, Transition
from cluster.security.protection import check_unprotected
from control_plane.state.clusters import operations
from control_plane.state.clusters.imports import check_no_import
from control_plane.state.rules import check_no_regions, transition
from control_plane.state.state import State


def begin_deletion(state: State, name: str) -> State:
    """Mark the cluster as being deleted, or raise Protected.

    Nothing can change the cluster after this step, so a deletion that has started always completes.
    """
    if state.phase(name) is not Phase.DELETING:
        check_unprotected(name, is_protected=state.spec(name).deletion_protection)
        check_no_import(state, name)
        check_no_regions(state, name, f"cannot delete {name}")
    return transition(operations.on_deletion(state, name), name, Transition.DELETE)


def is_due(state: State, name: str, now_s: float) -> bool:
    """Has the deletion started, or the TTL expired? Deletion protection, an import or another region
    suspends the TTL.
    """
    if state.phase(name) is Phase.DELETING:
        return True
    spec = state.spec(name)
    is_kept = spec.deletion_protection or spec.importing or state.region_state(name).others
    return spec.is_over(now_s) and not is_kept
