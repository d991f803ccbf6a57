"""The lines of the audit log, and which of them stay. Pure.

Changes, refusals of people with a right, and refusals of strangers each have their own room. In a full room, the caller
with the most lines loses the oldest one. So a flood mostly pushes out its own lines.
"""

from collections import defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

TEXT_LENGTH_MAX: Final = 200


class Room(StrEnum):
    CHANGES = "changes"
    REFUSALS = "refusals"
    STRANGERS = "strangers"


LINES_MAX: Final = {Room.CHANGES: 2000, Room.REFUSALS: 500, Room.STRANGERS: 500}


@dataclass(frozen=True, slots=True)
class AuditLine:
    time_s: float
    room: Room
    who: str
    token: str
    address: str
    via: str
    what: str
    result: str
    reason: str = ""
    count: int = 1
    """proto/rights.proto explains the fields."""


def printable(text: str) -> str:
    """A caller chooses parts of a line. They must not make it long, begin another line, or steer a terminal."""
    clean = "".join(each if each.isprintable() else "?" for each in text[:TEXT_LENGTH_MAX])
    return clean + "..." * (len(text) > TEXT_LENGTH_MAX)


def with_lines(log: Mapping[int, AuditLine], lines: Mapping[int, AuditLine]) -> dict[int, AuditLine]:
    """Add or replace lines, by their numbers."""
    kept = dict(sorted({**log, **lines}.items()))
    for room in {each.room for each in lines.values()}:
        callers: dict[str, deque[int]] = defaultdict(deque)
        for number, line in kept.items():
            if line.room is room:
                callers[line.who or line.address].append(number)
        for _ in range(sum(map(len, callers.values())) - LINES_MAX[room]):
            del kept[max(callers.values(), key=len).popleft()]
    return kept
