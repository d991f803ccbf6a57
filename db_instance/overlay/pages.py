"""The pages of a reader's overlay on the instance's disk, each in a slot of one file."""

from collections import deque
from collections.abc import Iterable, Mapping
from itertools import filterfalse
from pathlib import Path
from typing import Final

from db_instance.volume_io.local_pages import LocalPages, slot_runs
from volume.ids import PageNumber

_RELEASED_SLOTS: Final = 512
"""How many slots one step returns to the disk. The event loop waits meanwhile."""


class OverlayPages:
    """Pages by their number. The slots of dropped pages are reused."""

    def __init__(self, folder: Path, *, encrypted: bool) -> None:
        self.slots: Final[dict[PageNumber, int]] = {}
        self.local: Final = LocalPages(folder, encrypted=encrypted)
        self._end = 0
        self._dropped: deque[int] = deque()
        """Unused slots that still take space on the disk."""
        self._released: deque[int] = deque()

    def get(self, page: PageNumber) -> bytes | None:
        slot = self.slots.get(page)
        return None if slot is None else self.local.get(slot)

    def put(self, pages: Mapping[PageNumber, bytes]) -> None:
        """Store pages. After an OSError, no page has been added."""
        known, contents, at = self.slots, list(pages.values()), 0
        fresh = list(filterfalse(known.__contains__, pages))
        added = dict(zip(fresh, self._unused_slots(len(fresh)), strict=True))
        slots = [known[page] if page in known else added[page] for page in pages]
        for run in slot_runs(slots):
            self.local.put(run.start, *contents[at : at + len(run)])
            at += len(run)
        known.update(added)

    def _unused_slots(self, count: int) -> list[int]:
        slots: list[int] = []
        for unused in self._dropped, self._released:
            slots += [unused.popleft() for _ in range(min(len(unused), count - len(slots)))]
        first, self._end = self._end, self._end + count - len(slots)
        return [*slots, *range(first, self._end)]

    def drop(self, pages: Iterable[PageNumber]) -> None:
        self._dropped.extend(self.slots.pop(page) for page in pages if page in self.slots)

    def release_space(self) -> bool:
        """Return the space of some dropped pages to the disk. False if there are none."""
        slots = sorted(self._dropped.popleft() for _ in range(min(_RELEASED_SLOTS, len(self._dropped))))
        self._released += slots
        for run in slot_runs(slots):
            self.local.release(run)
        return bool(slots)
