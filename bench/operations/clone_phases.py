"""Divides the time of a clone into phases, by the timestamps in the logs. Pure."""

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from itertools import pairwise
from typing import Final

_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d\.\d+")
_ENDS: Final = {
    "command's start": "Clusters/MakeCluster.*begun|begun.*Clusters/MakeCluster",
    "until the fork point": '"volume.forked"',
    "segments": '"writer.appointed"',
    "instance's start": '"instance.role"',
    "opening": '"volume.opened"',
    "preparation": "starting PostgreSQL|starting as process",
    "replay": "redo done|redo is not required|InnoDB initialization has ended",
    "end of recovery": "ready to accept connections|ready for connections",
    "takeover": '"instance.ready"',
}
"""Each phase, and the line that ends it."""


def phases(lines: Iterable[str], began_s: float, answered_s: float) -> dict[str, float]:
    """Return the seconds of each phase, from the logs of the control plane, and of the clone's instance and engine.

    Both times are Unix times. A phase whose end is not logged between them, in UTC, counts for the next one.
    """
    ends = {"first query": answered_s}
    for line in lines:
        if found := _TIME.search(line):
            at_s = datetime.fromisoformat(found[0]).replace(tzinfo=UTC).timestamp()
            for name, pattern in _ENDS.items() if began_s <= at_s <= answered_s else ():
                if re.search(pattern, line):
                    ends.setdefault(name, at_s)
    in_order = [(began_s, ""), *sorted((at_s, name) for name, at_s in ends.items())]
    return {name: end_s - start_s for (start_s, _), (end_s, name) in pairwise(in_order)}
