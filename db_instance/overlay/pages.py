"""The pages of a reader's overlay, each in a slot of one file on the instance's disk, or in memory."""

from collections import OrderedDict, deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import filterfalse, islice
from pathlib import Path
from typing import Final, cast

from db_instance.volume_io.local_pages import LocalPages, slot_runs
from volume.ids import PageNumber

_RELEASED_SLOTS: Final = 512
"""How many slots one step returns to the disk. The event loop waits meanwhile."""

_SPILLED_PAGES: Final = 256
"""How many pages move from memory to the disk together."""


class OverlayPages:
    """Pages by their number. The slots of dropped pages are reused."""

    def __init__(self, folder: Path, *, encrypted: bool) -> None:
        self.slots: Final[dict[PageNumber, int | bytes]] = {}
        """Each page's slot, or its content while that is in memory."""
        self._in_memory = OrderedDict[PageNumber, bytes]()
        """The least recently written page comes first."""
        self._memory_pages_max = 0
        self.local: Final = LocalPages(folder, encrypted=encrypted)
        self._end = 0
        self._dropped: deque[int] = deque()
        """Unused slots that still take space on the disk."""
        self._released: deque[int] = deque()

    def get(self, page: PageNumber) -> bytes | None:
        slot = self.slots.get(page)
        return self.local.get(slot) if isinstance(slot, int) else slot

    def put(self, pages: Mapping[PageNumber, bytes]) -> None:
        """Store pages. After an OSError, no page has been added."""
        if len(pages) > self._memory_pages_max:
            return self._write(pages)
        if (excess := len(self._in_memory) + len(pages) - self._memory_pages_max) > 0 and pages:
            self._spill(max(min(excess, len(pages)), _SPILLED_PAGES))
        self.drop(pages)
        self.slots.update(pages)
        self._in_memory.update(pages)

    def limit_memory(self, pages_max: int) -> None:
        """Keep this many of the newest pages in memory. Each call moves a part of any excess to the disk."""
        self._memory_pages_max = pages_max
        if len(self._in_memory) > pages_max:
            with suppress(OSError):  # the next write reports it
                self._spill(_SPILLED_PAGES)

    def _spill(self, count: int) -> None:
        self._write(dict(islice(self._in_memory.items(), count)))

    def _write(self, pages: Mapping[PageNumber, bytes]) -> None:
        known, contents, at = self.slots, list(pages.values()), 0
        moved = list(filter(self._in_memory.__contains__, pages)) if self._in_memory else []
        fresh = [*moved, *filterfalse(known.__contains__, pages)]
        added = dict(zip(fresh, self._unused_slots(len(fresh)), strict=True))
        slots = [added[page] if page in added else known[page] for page in pages]
        for run in slot_runs(cast("list[int]", slots)):
            self.local.put(run.start, *contents[at : at + len(run)])
            at += len(run)
        known.update(added)
        for page in moved:
            del self._in_memory[page]

    def _unused_slots(self, count: int) -> list[int]:
        slots: list[int] = []
        for unused in self._dropped, self._released:
            slots += [unused.popleft() for _ in range(min(len(unused), count - len(slots)))]
        first, self._end = self._end, self._end + count - len(slots)
        return [*slots, *range(first, self._end)]

    def drop(self, pages: Iterable[PageNumber]) -> None:
        for page in pages:
            if isinstance(slot := self.slots.pop(page, None), int):
                self._dropped.append(slot)
            elif slot is not None:
                del self._in_memory[page]

    def release_space(self) -> bool:
        """Return the space of some dropped pages to the disk. False if there are none."""
        slots = sorted(self._dropped.popleft() for _ in range(min(_RELEASED_SLOTS, len(self._dropped))))
        self._released += slots
        for run in slot_runs(slots):
            self.local.release(run)
        return bool(slots)
