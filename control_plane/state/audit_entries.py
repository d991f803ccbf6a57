"""The entries of the audit log, and their retention. Pure.

Changes, refused requests of authenticated users, and refused requests of unauthenticated clients each have
their own quota. When a quota is full, the oldest entry of the caller with the most entries is evicted, so a
flood mostly evicts its own entries.
"""

from collections import defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

TEXT_LENGTH_MAX: Final = 200


class AuditCategory(StrEnum):
    """A category of audit log entries. Each category has its own quota."""

    CHANGES = "changes"
    REFUSALS = "refusals"
    UNAUTHENTICATED = "strangers"


ENTRIES_MAX: Final = {
    AuditCategory.CHANGES: 2000,
    AuditCategory.REFUSALS: 500,
    AuditCategory.UNAUTHENTICATED: 500,
}


@dataclass(frozen=True, slots=True)
class AuditEntry:
    """One entry of the audit log."""

    time_s: float
    category: AuditCategory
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
    """Sanitize a caller's text, which must not bloat an entry, start a new line, or control a terminal."""
    clean = "".join(each if each.isprintable() else "?" for each in text[:TEXT_LENGTH_MAX])
    return clean + "..." * (len(text) > TEXT_LENGTH_MAX)


def with_entries(log: Mapping[int, AuditEntry], entries: Mapping[int, AuditEntry]) -> dict[int, AuditEntry]:
    """Add or replace entries by number, and evict those above the quota."""
    kept = dict(sorted({**log, **entries}.items()))
    for category in {each.category for each in entries.values()}:
        callers: dict[str, deque[int]] = defaultdict(deque)
        for number, entry in kept.items():
            if entry.category is category:
                callers[entry.who or entry.address].append(number)
        for _ in range(sum(map(len, callers.values())) - ENTRIES_MAX[category]):
            del kept[max(callers.values(), key=len).popleft()]
    return kept
