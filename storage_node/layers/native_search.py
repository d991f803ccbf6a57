"""Serves a read with _page_search.c, which does the per-page work of PageSearch and of pages_message."""

from array import array
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from itertools import chain

from storage_node.layers import layer_file
from storage_node.layers.layer_file import SearchHandle
from storage_node.layers.remote import ChunksMissing
from storage_node.segment.page_changes import PageChanges
from volume import page_parts
from volume.ids import Lsn, PageNumber
from volume.page_parts import PageParts
from volume.timeline import Timeline

find_pages: Callable[..., bytes | None] | None
try:
    from storage_node._page_search import find_pages  # type: ignore[import-not-found, no-redef]
except ImportError:
    find_pages = None


@lru_cache(maxsize=64)
def _encode_ranges(annulled: tuple[tuple[Lsn, Lsn], ...]) -> bytes:
    return array("Q", chain.from_iterable(annulled)).tobytes()


def search_natively(
    id: int,
    pages: list[PageNumber],
    in_memory: tuple[dict[PageNumber, PageParts], dict[PageNumber, PageChanges]],
    layers: Iterable[SearchHandle],
    read_lsn: Lsn,
    timeline: Timeline,
    read_singly: Callable[[list[PageNumber]], Mapping[PageNumber, PageParts]],
) -> bytes | None:
    """Return the encoded ReadPagesReply, with blocks, or None to leave the read to PageSearch. Raises CorruptPage.

    `in_memory` is the result of MemoryTable.look_up, and `layers` are newest first. `read_singly` is called for the
    pages whose records must be filtered or applied first.
    """
    if find_pages is None:
        return None
    limits = (
        page_parts._RECORDS_BYTES_MAX,
        layer_file._GAP_BYTES,
        layer_file._READ_BYTES,
        layer_file._HOLE_PAGES,
    )
    handles, annulled = iter(layers), _encode_ranges(timeline.annulled)
    try:
        return find_pages(id, pages, *in_memory, handles, read_lsn, annulled, limits, read_singly)
    except ChunksMissing:
        return None  # PageSearch reports the missing chunks of all layers together
