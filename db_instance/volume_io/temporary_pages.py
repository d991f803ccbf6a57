"""The pages of temporary files, in a small write-back cache over the instance's disk.

Only a thread uses the disk, so a stalled one delays no request to other files of the mount.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from db_instance.volume_io.local_pages import LocalPages, slot_runs
from runtime.files.disk_threads import DiskThreads
from volume.limits import MIB, PAGE_SIZE_BYTES

_BATCH_PAGES: Final = 2 * MIB // PAGE_SIZE_BYTES
_UNWRITTEN_PAGES_MAX: Final = 4 * _BATCH_PAGES
_RECENT_PAGES_MAX: Final = 2 * _BATCH_PAGES
_RETRY_S: Final = 0.1

_disk: Final = DiskThreads(1)
"""With one thread, a read returns before any later write does, so `load` never keeps an outdated page."""


class TemporaryPages:
    """Numbered pages. One that the disk has refused stays in memory, and no page is added until it is written."""

    def __init__(self, local: LocalPages) -> None:
        self._local = local
        self._unwritten: dict[int, bytes] = {}
        self._refused: dict[int, bytes] = {}
        self._recent: OrderedDict[int, bytes] = OrderedDict()
        self._error: OSError | None = None
        self._end = 0
        self._writing: asyncio.Task[None] | None = None
        self._written = asyncio.Event()

    def get(self, number: int) -> bytes | None:
        """Return None if the page must be loaded."""
        return self._unwritten.get(number) or self._refused.get(number) or self._recent.get(number)

    async def load(self, numbers: Sequence[int]) -> None:
        """Read pages into memory. Raises OSError."""
        self._keep(await _disk.run(lambda: {each: self._local.get(each) for each in numbers}))

    def put(self, number: int, data: bytes) -> None:
        """Store a page. Raises OSError while the disk is full."""
        if self._error and (number >= self._end or len(self._refused) > 2 * _UNWRITTEN_PAGES_MAX):
            raise self._error.with_traceback(None)
        self._unwritten[number], self._end = data, max(self._end, number + 1)
        if len(self._unwritten) >= _BATCH_PAGES and (self._writing is None or self._writing.done()):
            self._writing = asyncio.create_task(self._write_all())

    @property
    def is_full(self) -> bool:
        """True if writes must wait for `room`."""
        return len(self._unwritten) >= _UNWRITTEN_PAGES_MAX

    async def room(self) -> None:
        while self.is_full:
            self._written.clear()
            await self._written.wait()

    async def _write_all(self) -> None:
        while (self._refused or len(self._unwritten) >= _BATCH_PAGES) and not self._local.is_closed:
            batch = self._refused | self._unwritten
            refused = dict(batch)
            try:
                await _disk.run(partial(self._write, refused))
                self._error = None
            except OSError as error:
                self._error = error
            self._refused = refused
            self._unwritten = {at: data for at, data in self._unwritten.items() if batch.get(at) is not data}
            self._keep(batch)
            self._written.set()
            if refused:
                await asyncio.sleep(_RETRY_S)

    def _write(self, pages: dict[int, bytes]) -> None:
        """Remove the pages that it has written. The lowest come first, because they need no new space."""
        for run in slot_runs(sorted(pages)):
            if not self._local.is_closed:
                self._local.put(run.start, *(pages[each] for each in run))
            for each in run:
                del pages[each]

    def _keep(self, pages: Mapping[int, bytes]) -> None:
        for number, data in pages.items():
            self._recent[number] = data
            self._recent.move_to_end(number)
        while len(self._recent) > _RECENT_PAGES_MAX:
            self._recent.popitem(last=False)
