"""Reads from the local cache the versions against which a commit logs its changes."""

from collections.abc import Callable, Iterable

from volume.ids import Lsn
from volume.limits import PAGE_SIZE_BYTES
from volume_client import native_pages
from volume_client.local.index import CacheIndex
from volume_client.places import LentCache
from volume_client.versions import Version


def read_versions(
    pages: Iterable[int], index: CacheIndex, lent: LentCache, read_now: Callable[[int, int], bytes]
) -> dict[int, Version]:
    """See `LocalCache.versions_now`. C reads the lent file, and the Python fallback calls `read_now`."""
    if native_pages.native and lent.file.fd >= 0:
        return native_pages.native.read_versions(lent, tuple(pages))
    found = {}
    for run in index.runs_of(sorted(index.among(pages))):
        data = read_now(index.offset_of(run.start), len(run) * PAGE_SIZE_BYTES)
        for at, page in zip(range(0, len(data), PAGE_SIZE_BYTES), run, strict=False):
            if lsn := index.lsn_of(page, content := data[at : at + PAGE_SIZE_BYTES]):
                found[page] = Lsn(lsn), content
    return found
