"""Lets readers restart on a new read snapshot one at a time, so that the others can take their clients. Pure."""

from collections.abc import Mapping

from cluster.instance_state import InstanceState, state_of
from control_plane.state.models.core import InstanceReport


def next_turn(reports: Mapping[str, InstanceReport | None], current: str) -> str:
    """Return the reader that may restart now, if any. An instance that does not respond has no report.

    A reader with a large overlay waits until all instances serve. One that has stopped replicating serves old data
    meanwhile, so it waits only for instances that are starting.
    """
    serving = {id: each for id, each in reports.items() if each is not None and each.serves}
    starting = (InstanceState.OPENING, InstanceState.RECOVERING, InstanceState.RESTARTING)
    if len(serving) == len(reports):
        waiting = [id for id, each in serving.items() if each.is_large or each.awaits_restart]
    elif any(each is not None and state_of(each) in starting for each in reports.values()):
        waiting = []
    else:
        waiting = [id for id, each in serving.items() if each.awaits_restart]
    return current if current in waiting else next(iter(waiting), "")
