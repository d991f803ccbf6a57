"""Records which pages the writer has changed since a reader's snapshot. Pure.

Storage cannot list the changes in a long log. Without this record, an old reader would lose its whole local cache
when it is promoted.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import compress, count
from typing import Final

from volume.ids import GroupId, Lsn
from volume_client.local.lineage import CacheStamp

_STEP_LSNS: Final = 100_000
"""Storage is asked after this many records. It lists their pages in a fraction of a second."""

_CHUNK_PAGES: Final = 4096
_CHUNKS_MAX: Final = 8192
"""32 MiB of memory, for changes all over 128 GiB of a volume. Tracking stops there."""


class TrackedChanges:
    """A superset of the pages that have changed after one state of a volume, up to an LSN for each group."""

    def __init__(self, base: CacheStamp) -> None:
        self.base: Final = base
        self.asked = base.lsn
        """The writer's LSN when storage was last asked, even in vain."""
        self._until: dict[GroupId, Lsn] = {}
        self._chunks = defaultdict[int, bytearray](lambda: bytearray(_CHUNK_PAGES))
        """A byte for each page: 1 if it has changed."""

    def is_due(self, writer_lsn: Lsn) -> bool:
        return writer_lsn >= self.asked + _STEP_LSNS and len(self._chunks) < _CHUNKS_MAX

    def known_until(self, group: GroupId, since: CacheStamp) -> Lsn:
        """Return the LSN up to which `portions` has all changes of the group after this state."""
        return self._until.get(group, since.lsn) if since == self.base else since.lsn

    def add(self, group: GroupId, pages: Iterable[int], until: Lsn) -> None:
        """Record the pages that have changed from `known_until` to `until`."""
        chunks = self._chunks
        for page in pages:
            if len(chunks) >= _CHUNKS_MAX:
                return
            chunks[page // _CHUNK_PAGES][page % _CHUNK_PAGES] = 1
        self._until[group] = until

    def portions(self) -> Iterator[Iterable[int]]:
        for number, flags in list(self._chunks.items()):
            yield compress(count(number * _CHUNK_PAGES), flags)
