"""Where a fast path finds the newest committed content of pages (db_instance/fast_path/fast_tables.py)."""

from collections.abc import Mapping, MutableSequence, Sequence
from typing import Final, NamedTuple

from runtime.fast_path import NO_PAGE_FILE, PageFile
from volume.ids import PageNumber
from volume_client.versions import Version


class LentCache(NamedTuple):
    """The local cache's file and the arrays of its index (local/index.py). A fast path changes only `used`."""

    file: PageFile
    slots: int
    tags: MutableSequence[int]
    hashes: MutableSequence[int]
    used: bytearray
    lsns: Sequence[int] = ()


NO_CACHE: Final = LentCache(NO_PAGE_FILE, 0, bytearray(), bytearray(), bytearray())


class PagePlaces(NamedTuple):
    """The places of pages. The overlay comes first, then memory, then the local cache, then storage. The mappings are dictionaries."""

    memory: Mapping[PageNumber, Version]
    overlay: Mapping[PageNumber, int | bytes]
    """For a reader: the slot of each changed page in `overlay_file`, or its content."""
    overlay_file: PageFile
    cache: LentCache
    shared: Sequence[tuple[int, int, int]] | None = None
    """For a reader: a sorted list of runs of its pages (the first one, its number in memory and the cache, the length).
    A page that is neither there nor in the overlay holds zeros."""
    storage: object = None
    """A handle that C only passes back (`StorageAccess.of`). None if only the general path may read from storage."""


NO_PLACES: Final = PagePlaces({}, {}, NO_PAGE_FILE, NO_CACHE)
