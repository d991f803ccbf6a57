"""High availability without readers: a new instance replaces a writer whose machine is lost. Pure.

This applies only to main. A machine that joins adds a reader to it by default, so a single instance there is a choice.
"""

from collections.abc import Collection
from dataclasses import replace

from control_plane.state.clusters.cluster_specs import change_instance
from control_plane.state.models.core import Instance
from control_plane.state.state import State
from volume.ids import MAIN_VOLUME


def replaceable(state: State, cluster: str) -> Instance | None:
    """Return the cluster's only instance, not counting those that are already replaced."""
    if cluster != MAIN_VOLUME or not state.machines:
        return None
    instances = [each for each in state.instances_of(cluster) if not each.leaving]
    replaced = {each.replaces for each in instances}
    others = [each for each in instances if each.id not in replaced]
    return others[0] if len(others) == 1 else None


def begin_replacement(state: State, lost: Instance, id: str) -> State:
    """Let a new instance take the place of the lost one. That stays if AWS's tools manage it under its name."""
    is_managed = any(each.instance == lost.id for each in state.api_records.values())
    new = replace(
        state.instance(id), tier=lost.tier, settings=lost.settings, replaces="" if is_managed else lost.id
    )
    return replace(state, instances=tuple(new if each.id == id else each for each in state.instances))


def finish_replacement(state: State, cluster: str, readers: Collection[str]) -> State:
    """Begin to remove a surplus instance that responds as a reader. An unreachable one could outlive its name."""
    ids = {each.id for each in state.instances_of(cluster) if not each.leaving}
    for new in (each for each in state.instances_of(cluster) if each.replaces):
        if not {new.id, new.replaces} <= ids:
            return change_instance(state, new.id, replaces="")
        surplus = new.id if state.writer_of(cluster) == new.replaces else new.replaces
        if surplus in readers:
            return change_instance(change_instance(state, new.id, replaces=""), surplus, leaving=True)
    return state
