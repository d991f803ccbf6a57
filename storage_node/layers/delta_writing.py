"""Writes log, sorted by page, as a delta layer. The work yields to the event loop at short intervals."""

import asyncio
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple

from storage_node.layers.layer_file import IndexedBlobs, LayerWriter, split_entries
from storage_node.layers.remote import ChunksMissing
from volume.errors import ArchiveDamaged, CorruptPage
from volume.ids import Lsn, PageNumber
from volume.limits import MIB
from volume.page import ZERO_PAGE
from volume.redo_record import (
    Commit,
    apply_records,
    commit_of,
    encode_record,
    is_whole,
    iter_records,
    lsn_of,
    whole_page_record,
)

_PAGES_PER_STEP: Final = 200
_RECORDS_PER_STEP: Final = 256
_BYTES_PER_STEP: Final = MIB
"""C joins this much at a time, so that the same memory is reused. A whole layer would cost a page fault for each 4 KiB."""

_LONG_CHAIN: Final = 1024
"""If a page has this many records in a delta layer, the last one is stored as a full-page image."""


class BulkIndex(NamedTuple):
    """A segment's log in memory, divided into the records that stay in place in a bulk file, and the others."""

    entries: bytes
    """The index entries, ascending, of the pages whose only record is in the file."""
    used_bytes: int
    """The size of those records."""
    emptied: int
    commit: Commit
    """The last commit that ends with one of those records."""
    others: Mapping[PageNumber, Sequence[bytes]]
    """The encoded records of all other pages, ascending."""


class SortedRecords(NamedTuple):
    """A segment's log in memory, which C has sorted by page. It can be written only once."""

    next_blobs: Callable[[int, int], IndexedBlobs | None]
    """Takes an offset in the layer and a size, and returns the next pages; None after the last one."""
    used_bytes: int
    """The size of the records that stay in place in a bulk file."""
    commit: Commit


DeltaContent = Mapping[PageNumber, Sequence[bytes]] | BulkIndex | SortedRecords
"""The mapping has each page's encoded records, ascending."""


class LoggedRecords(NamedTuple):
    """A hot log file that receives no more frames, and can become a layer."""

    path: str
    crc: int
    contents: BulkIndex | SortedRecords
    synced: Callable[[], Awaitable[None]]
    """Waits for the hot log's own sync. If that has failed, a second sync of the file may falsely succeed."""


async def write_content(
    writer: LayerWriter, content: DeltaContent, up_to: Lsn, page_before: Callable[[PageNumber], bytes]
) -> None:
    """Write and finish a layer. `write_records` describes the arguments."""
    if isinstance(content, SortedRecords):
        writer.commit = content.commit
        while blobs := content.next_blobs(writer.size, _BYTES_PER_STEP):
            writer.add_indexed(blobs)
            await asyncio.sleep(0)
        writer.finish()
    elif isinstance(content, BulkIndex):
        writer.commit, writer.emptied = content.commit, content.emptied
        await write_records(writer, content.others, up_to, page_before, content.entries)
    else:
        await write_records(writer, content, up_to, page_before, b"")


async def write_records(
    writer: LayerWriter,
    by_page: Mapping[PageNumber, Sequence[bytes]],
    up_to: Lsn,
    page_before: Callable[[PageNumber], bytes],
    entries: bytes,
) -> None:
    """Write the records up to `up_to`, and finish the layer.

    `by_page` has each page's encoded records, ascending; newer ones may be added meanwhile, and are skipped.
    `page_before` returns a page as it was before these records, and may raise CorruptPage. `entries` are the index
    entries of further pages, as in BulkIndex.
    """
    later = memoryview(entries)
    for count, page in enumerate(sorted(by_page), 1):
        if later:
            earlier, later = split_entries(later, page)
            writer.add_entries(earlier)
        records = by_page[page]
        records = records[: bisect_right(records, up_to, key=lsn_of)]
        last = lsn_of(records[-1])
        writer.commit = _newer_commit(records, writer.commit)
        if len(records) >= _LONG_CHAIN:
            records = await _with_whole_page(page, records, page_before)
        writer.add(page, last, b"".join(records))
        if count % _PAGES_PER_STEP == 0:
            await asyncio.sleep(0)
    writer.add_entries(later)
    writer.finish()


def _newer_commit(records: Sequence[bytes], known: Commit) -> Commit:
    """Return the last commit that ends with one of these records, or `known` if that is newer."""
    for record in reversed(records):
        if lsn_of(record) <= known.lsn:
            return known
        if (commit := commit_of(record)) is not None:
            return commit
    return known


async def _with_whole_page(
    page: PageNumber, records: Sequence[bytes], page_before: Callable[[PageNumber], bytes]
) -> Sequence[bytes]:
    """Return the page's records, with the last one moved to the front as a full-page image."""
    first = next((at for at in range(len(records) - 1, -1, -1) if is_whole(records[at])), None)
    try:
        content = page_before(page) if first is None else ZERO_PAGE
        for start in range(first or 0, len(records), _RECORDS_PER_STEP):
            content = apply_records(page, content, b"".join(records[start : start + _RECORDS_PER_STEP]))
            await asyncio.sleep(0)
    except ChunksMissing:
        return records  # commits do not wait for a backup
    except (CorruptPage, ArchiveDamaged):
        return records  # the next read of the page finds the same corruption, and reports it
    (last,) = iter_records(records[-1])
    return [encode_record(whole_page_record(last, content)), *records[:-1]]
