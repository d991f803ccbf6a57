"""The actual retention window and the history budget, as `status`, `clusters show` and `nodes` print them."""

import time
from collections.abc import Iterator
from typing import Final

from rich.text import Text

from operations.times import format_duration, format_time
from proto import status_pb2 as pb
from sixfold.display.output import size_text

_SET: Final = "`sixfold nodes set --history-budget`"
_LIMITS: Final = {
    "budget": "limited by the history budget",
    "layers": "limited by the number of layers",
    "disk": "limited by a nearly full disk",
}


def budget_line(budget: pb.HistoryBudget) -> str:
    if budget.percent or budget.size_bytes:
        share = f"{budget.percent}%" if budget.percent else size_text(budget.size_bytes)
        return f"History may take {share} of each disk."
    return (
        f"History has no budget, so it grows until a disk is nearly full. Set one with {_SET}, such as 25%."
    )


def actual_window_text(actual: pb.ActualWindow) -> str:
    """Describe a history that is shorter than its window; empty if it is not."""
    if not actual.since_s:
        return ""
    seconds = max(1, round(time.time() - actual.since_s))
    unit_s = max(each for each in (1, 60, 3600, 86400) if each == 1 or 2 * each <= seconds)
    parts = [format_duration(seconds // unit_s * unit_s), _LIMITS.get(actual.limit, "")]
    text = ", ".join(filter(None, parts))
    if not actual.needed_bytes:
        return text
    return f"{text}; the full window would need about {size_text(actual.needed_bytes)} on each disk"


def history_notes(status: pb.ClusterStatus) -> Iterator[Text]:
    volume, actual = status.volume, status.volume.actual_window
    if volume.short_since_s:
        line = (
            f"History goes back only to {format_time(volume.short_since_s)}, although the retention window is"
            f" {format_duration(volume.window_s)}."
        )
        if actual.limit:
            remedy = f"raise {_SET}" if actual.limit == "budget" else "free disk space"
            remedy = "A backup" if actual.limit == "layers" else f"To keep more, {remedy}. A backup also"
            line += f" That is {actual_window_text(actual)}. {remedy} keeps older times."
        yield Text(line, style="yellow")
    if status.way_back_lost_s:
        yield Text(
            f"The way back from the last backtrack, reset or upgrade was deleted at {format_time(status.way_back_lost_s)},"
            " because a disk was nearly full.",
            style="yellow",
        )
    if actual.waits_for_backup:
        yield Text(
            "History exceeds its budget, because the backup has not uploaded it. If a disk fills up, it is deleted"
            " anyway. See `sixfold backups show`.",
            style="yellow",
        )
    if status.HasField("history_budget") and not status.history_budget.ListFields():
        yield Text(budget_line(status.history_budget), style="dim")
