"""Decides whether and when a cluster or snapshot is deleted. Every deletion starts here. Pure."""

from cluster.phase import Phase, Transition
from cluster.security.protection import check_unprotected
from control_plane.state.clusters import operations
from control_plane.state.clusters.imports import check_no_import
from control_plane.state.rules import change_spec, check_no_regions, transition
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
    """Has the deletion started, or has the TTL expired while nothing keeps the cluster?"""
    if state.phase(name) is Phase.DELETING:
        return True
    return state.spec(name).is_over(now_s) and not _is_kept(state, name)


def without_outlived_ttl(state: State, name: str, now_s: float) -> State:
    """Remove a TTL that has expired while the cluster is kept. Otherwise a command that only ends the protection,
    the import or the last other region would delete the cluster.
    """
    if 0 < state.spec(name).expires_s <= now_s and not is_due(state, name, now_s):
        return change_spec(state, name, expires_s=0.0)
    return state


def _is_kept(state: State, name: str) -> bool:
    spec = state.spec(name)
    return bool(spec.deletion_protection or spec.importing or state.region_state(name).others)
