"""The lines of `sixfold status` about ACUs and about readers that auto scaling added."""

from collections.abc import Sequence

from rich.text import Text

from cluster.capacity import DRAIN_S_MAX
from proto import status_pb2 as pb


def capacity_notes(instances: Sequence[pb.Instance]) -> list[Text]:
    alike: dict[tuple[str, str], list[str]] = {}
    for each in instances:
        if (capacity := each.report.capacity).acus:
            acus = f"{each.id} {capacity.acus:g} ACU{'' if capacity.acus == 1 else 's'}"
            alike.setdefault((capacity.limited, capacity.why_not), []).append(acus)
    notes = [
        Text(
            f"capacity: {', '.join(acus)}{_limit_note(limited, why)}",
            style="yellow" if why and not limited else "",
        )
        for (limited, why), acus in alike.items()
    ]
    if added := [each.id for each in instances if each.scaled]:
        notes.append(Text(f"added by auto scaling: {', '.join(added)}", style="dim"))
    leaving = (each.id for each in instances if each.leaving)
    when = f"when its sessions have closed, or after {DRAIN_S_MAX // 60} minutes"
    return notes + [Text(f"{id} is draining: it stops {when}.", style="dim") for id in leaving]


def _limit_note(limited: str, why_not: str) -> str:
    if not why_not:
        return ""
    return f"; memory is not limited: {why_not}" if limited else f"; not limited: {why_not}"
