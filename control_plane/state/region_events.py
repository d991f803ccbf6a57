"""The events of a change of role in a global database. Each member has its own, so every region's subscribers get them. Pure."""

from collections.abc import Iterator
from typing import Final

from cluster.regions import RegionState
from control_plane.state.clusters.regions import is_detached

_CATEGORY: Final = "global-failover"


def region_events(old: RegionState, new: RegionState) -> Iterator[tuple[str, str]]:
    """Yield categories and messages. control_plane/notifications/rules.py finds Aurora's IDs by their first words."""
    if old.topology is None or new.topology is None:
        return
    if is_detached(old, new):
        yield "notification", "The cluster was detached from its global database"
        return
    was, now = old.topology.primary_term, new.topology.primary_term
    is_new_term, kind = was.id != now.id, "failover" if now.cut_s else "switchover"
    has_switched = old.pause and is_new_term and not now.cut_s
    if new.pause and not old.pause:
        yield _CATEGORY, f"Started a global switchover from {new.own}"
    elif has_switched:
        yield _CATEGORY, f"The old primary in {new.own} has shut down"
    elif old.pause and not new.pause:
        yield _CATEGORY, f"The global switchover has failed, and the primary is {now.primary}"
    if is_new_term and not has_switched:
        yield _CATEGORY, f"Started a global {kind} to {now.primary}"
    if now.begun and (is_new_term or not was.begun):
        if not (now.cut_s or new.follows):
            yield _CATEGORY, f"The new primary in {new.own} was promoted"
        yield _CATEGORY, f"Completed the global {kind} to {now.primary}"
