"""Sets the deployment's history budget, and applies it to earlier volumes and MySQL's binary logs. Pure."""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from cluster.engine import EngineName
from control_plane.state.event_log import with_notification, with_warning
from control_plane.state.models.core import Instance, NodeId
from control_plane.state.models.history import HistoryBudget
from control_plane.state.models.node_reports import NodeReport
from control_plane.state.rules import cluster_of
from control_plane.state.state import State
from control_plane.state.volumes.ways_back import delete_up_to, record_lost_way_back, ways_back
from volume.errors import InvalidRequest
from volume.ids import VolumeId

_BINLOG_SHARE: Final = 0.25


def set_history_budget(state: State, budget: HistoryBudget | None) -> State:
    """None lets history grow until a disk is nearly full."""
    if budget is not None and (budget.percent > 100 or bool(budget.percent) == bool(budget.size_bytes)):
        raise InvalidRequest("a history budget is either 1 to 100 percent of each disk, or a size")
    return replace(state, history_budget=budget)


def delete_earlier_volumes(state: State, last: VolumeId, now_s: float) -> State:
    """Delete a volume that its cluster has left, and all before it. Raises InvalidRequest if one is being copied."""
    if last not in state.records or not (left := (record := state.records[last]).left):
        return state
    names, cluster = [*state.earlier_volumes(left[0]), left[0]], cluster_of(record)
    if not state.volume(names[names.index(record.volume.name) + 1]).first_opened_us:
        return state  # its writer may still have to fence this one
    if last not in ways_back(state):
        message = (
            "The history from before a backtrack or reset was deleted before its window ended, to free space."
        )
        return with_notification(delete_up_to(state, last), cluster, now_s, message)
    message = f"A disk was nearly full, so the way back from the last backtrack, reset or upgrade of {cluster} was deleted."
    return with_warning(
        record_lost_way_back(delete_up_to(state, last), left[0], now_s), cluster, now_s, message
    )


def binlog_bytes_max(
    state: State, cluster: str, writer: Instance, reports: Mapping[NodeId, NodeReport]
) -> int:
    """Return the size at which all copies of a cluster's binary logs take their share of a disk's budget; 0 for no limit.

    A global database has none, because an unreachable region would have to be created again.
    """
    budget = state.history_budget
    if budget is None or writer.engine is not EngineName.MYSQL or state.region_state(cluster).others:
        return 0
    disks = Counter((each.disk or node, each.disk_bytes) for node, each in reports.items() if each.disk_bytes)
    limits = (_BINLOG_SHARE * budget.bytes_on(size_bytes) / nodes for (_, size_bytes), nodes in disks.items())
    return min(map(math.ceil, limits), default=0)
