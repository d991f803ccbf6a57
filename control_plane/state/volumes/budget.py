"""Sets the deployment's history budget. Pure."""

from dataclasses import replace

from control_plane.state.machine_versions import check_format_13
from control_plane.state.models.history import HistoryBudget
from control_plane.state.state import State
from volume.errors import InvalidRequest


def set_history_budget(state: State, budget: HistoryBudget | None) -> State:
    """None lets history grow until a disk is nearly full."""
    if budget is not None:
        if budget.percent > 100 or bool(budget.percent) == bool(budget.size_bytes):
            raise InvalidRequest("a history budget is either 1 to 100 percent of each disk, or a size")
        check_format_13(state, "a history budget")
    return replace(state, history_budget=budget)
