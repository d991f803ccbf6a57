"""Reads the inputs of a compaction while the disk or the page cache is scarce: in large requests, and past the page cache.

A search is synchronous, and must not block the event loop. So it is interrupted when it needs a window of a file that
is not in memory, and is repeated once that has been loaded.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import TypeVar

from storage_node.compaction import constants
from storage_node.layers.layer_cache import CachedFile, LayerCache

T = TypeVar("T")

_Window = tuple[CachedFile, int]


class _NotLoaded(Exception):
    """Interrupts a search."""


class LayerScan:
    """The windows of one compaction step."""

    def __init__(self, cache: LayerCache, is_needed: Callable[[], bool] = lambda: False) -> None:
        self._cache = cache
        self._is_needed = is_needed
        self._windows = OrderedDict[_Window, bytes]()
        self._loads = Counter[_Window]()
        self._files = set[CachedFile]()
        self._missing: tuple[CachedFile, range] | None = None

    def run(self, search: Callable[[], T]) -> Generator[None, None, T]:
        """Return the result of a repeatable search. Whenever this yields, the caller awaits `load`."""
        while self._is_needed():
            self._cache.scan = self._read
            try:
                with suppress(_NotLoaded):
                    return search()
            finally:
                self._cache.scan = None
            yield
        return search()

    async def load(self) -> int:
        """Load the windows for which a search waits, if there are any. Return the bytes requested from the disk.

        They share one wait, because the disk's queue would otherwise limit a step to one request at a time.
        """
        missing, self._missing = self._missing, None
        if missing is None:
            return 0
        file, numbers = missing
        with suppress(OSError):  # an ordinary read follows at last, and reports the error
            data = await file.opened().read_direct(
                numbers[0] * constants.WINDOW_BYTES, len(numbers) * constants.WINDOW_BYTES
            )
            for at, number in enumerate(numbers):
                self._keep(
                    (file, number), data[at * constants.WINDOW_BYTES : (at + 1) * constants.WINDOW_BYTES]
                )
        return len(numbers) * constants.WINDOW_BYTES

    def _read(self, file: CachedFile, offset: int, size: int) -> bytes:
        parts, end = [], -(-(offset + size) // constants.WINDOW_BYTES)
        for number in range(offset // constants.WINDOW_BYTES, end):
            if (data := self._window(file, number, end)) is None:
                return file.opened().read(offset, size)
            start = offset - number * constants.WINDOW_BYTES
            parts.append(data[max(0, start) : start + size])
        return b"".join(parts)

    def _window(self, file: CachedFile, number: int, end: int) -> bytes | None:
        """Return a window of a read that also needs the following ones, up to `end`."""
        if (window := (file, number)) not in self._windows:
            if self._loads[window] == constants.LOADS_MAX:
                return None
            self._loads[window] += 1
            if not file.opened().is_cached(number * constants.WINDOW_BYTES, constants.WINDOW_BYTES):
                self._missing = file, range(number, min(end, number + constants.WINDOWS_BEHIND))
                raise _NotLoaded
            self._keep(window, file.opened().read(number * constants.WINDOW_BYTES, constants.WINDOW_BYTES))
        self._windows.move_to_end(window)
        return self._windows[window]

    def _keep(self, window: _Window, data: bytes) -> None:
        file, number = window
        self._windows[window] = data
        self._windows.pop((file, number - constants.WINDOWS_BEHIND), None)
        self._files.add(file)
        needed = constants.WINDOWS_BEHIND + constants.WINDOWS_PER_FILE * len(self._files)
        if len(self._windows) > min(needed, constants.WINDOWS_MAX):
            self._windows.popitem(last=False)
