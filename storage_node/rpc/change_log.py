"""Remembers the order in which segments have last changed, so that a caller can ask for the changes since a cursor."""

import secrets
from itertools import takewhile
from typing import Final

from storage_node.log.hot_log import SegmentKey

_DROPPED_MAX: Final = 16_384
"""A caller that has missed more dropped segments than this gets the whole status."""


class ChangeLog:
    """The version of each segment's last change. It keeps no state for its callers."""

    def __init__(self) -> None:
        self._process = secrets.token_bytes(8)
        """Every cursor begins with this, so one from before a restart is not valid."""
        self._version = self._complete_from = 0
        self._changed: dict[SegmentKey, int] = {}
        self._dropped: dict[SegmentKey, int] = {}

    @property
    def cursor(self) -> bytes:
        return self._process + self._version.to_bytes(8)

    def record(self, key: SegmentKey, *, is_dropped: bool = False) -> None:
        self._version += 1
        self._changed.pop(key, None)
        self._dropped.pop(key, None)
        (self._dropped if is_dropped else self._changed)[key] = self._version
        if len(self._dropped) > _DROPPED_MAX:
            self._complete_from = self._version
            self._dropped.clear()

    def knows(self, cursor: bytes) -> bool:
        """Return whether all changes since the cursor are known."""
        return (
            cursor[:8] == self._process
            and self._complete_from <= int.from_bytes(cursor[8:16]) <= self._version
        )

    def since(self, cursor: bytes) -> tuple[list[SegmentKey], list[SegmentKey]] | None:
        """Return the changed and the dropped segments, or None if they are not known for this cursor."""
        version = int.from_bytes(cursor[8:16])
        return (
            (_after(version, self._changed), _after(version, self._dropped)) if self.knows(cursor) else None
        )


def _after(version: int, ascending: dict[SegmentKey, int]) -> list[SegmentKey]:
    return list(takewhile(lambda key: ascending[key] > version, reversed(ascending)))[::-1]
