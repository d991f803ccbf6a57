"""What a writer remembers of the pages that have left its memory: enough to log their next change as a difference.

An engine keeps a page for much longer than the instance does. A page's fingerprint is its LSN and a keyed hash of each
128 bytes, which show the parts of the next version that need not be sent. native/instance/fingerprints.c has the table.

Invariant: a fingerprint describes the page's newest committed content.
- It comes only from the page cache, which has nothing but such content.
- Every commit passes through that cache, which removes the fingerprints of its pages first.
- Neither fingerprints nor their key are stored, so they end with the epoch, in which nobody else changes the volume.

No page is left out of a commit on the evidence of a fingerprint, and each record has the checksum of the true page.
So a wrong difference would fail its reads, instead of returning other content.
"""

import mmap
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from native import core, has
from volume.ids import PageNumber
from volume.limits import PAGE_SIZE_BYTES
from volume_client.run_cache import CachedRun
from volume_client.versions import Difference, Version

_KEY_BYTES: Final = 144
"""As in native/instance/fingerprints.c."""


def new_fingerprints(budget_bytes: int) -> "Fingerprints | None":
    """Return None without the C extension. Pages without an old version are then logged whole."""
    return Fingerprints(budget_bytes) if has() else None


class Fingerprints:
    """The fingerprints of the pages that a page cache has evicted last, in a fixed amount of memory.

    The pages of scans and of commits use only half of it, so a large scan or update does not displace all others.
    """

    def __init__(self, budget_bytes: int) -> None:
        self.in_local_cache: Callable[[Iterable[int]], Iterable[int]] = lambda pages: ()
        """Returns those of the pages that need no fingerprint, because their old versions are at hand."""
        self._table = mmap.mmap(-1, max(budget_bytes, PAGE_SIZE_BYTES), mmap.MAP_PRIVATE)
        """It takes memory only as it fills."""
        self._table[:_KEY_BYTES] = os.urandom(_KEY_BYTES)
        self._committed: set[PageNumber] = set()
        """The cached pages whose content is from a commit, and not from a read."""
        self._of_tables: set[PageNumber] = set()
        """Those of them that belong to tables. The others, such as the engine's log, need no fingerprint."""

    def on_commit(self, pages: Sequence[PageNumber], table_pages: Collection[PageNumber] = ()) -> None:
        """Remove the fingerprints of a commit's pages, among which are the `table_pages`."""
        core.forget_fingerprints(self._table, tuple(pages))
        self._committed.update(pages)
        self._of_tables.update(table_pages)

    def on_loaded(self, pages: Sequence[PageNumber]) -> None:
        """Let these committed pages leave no fingerprints, because few pages of a bulk load change again soon."""
        self._of_tables.difference_update(pages)

    def on_evicted(self, versions: Mapping[PageNumber, Version]) -> None:
        read, written = set(versions) - self._committed, self._of_tables.intersection(versions)
        self._committed.difference_update(versions)
        self._of_tables -= written
        for pages, in_half in (read, False), (written, True):
            pages.difference_update(self.in_local_cache(pages))
            core.keep_fingerprints(self._table, {page: versions[page] for page in pages}, in_half)

    def on_run_evicted(self, run: CachedRun) -> None:
        if run.versions is None or not any(lsns := run.versions.lsns):  # it was read from the local cache
            return
        skipped, data = run.stale.union(self.in_local_cache(run.pages)), memoryview(run.versions.data)
        versions = {
            page: (lsns[at], data[at * PAGE_SIZE_BYTES : (at + 1) * PAGE_SIZE_BYTES])
            for at, page in enumerate(run.pages)
            if page not in skipped
        }
        core.keep_fingerprints(self._table, versions, True)

    def difference(self, page: PageNumber, after: bytes) -> Difference | None:
        """Return the change that gives the page this content, or None if it has no fingerprint."""
        return core.find_difference(self._table, page, after)
