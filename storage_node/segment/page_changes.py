"""Selects the records of one page that a read needs, without decoding them. Pure."""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from typing import NamedTuple

from volume.ids import LSN_ZERO, Lsn
from volume.redo_record import (
    FLAG_WHOLE_PAGE,
    HEADER,
    RedoRecord,
    encode_record,
    from_last_whole,
    is_whole,
    iter_records,
    lsn_of,
)


class PageChanges(NamedTuple):
    """A sequence of encoded records of one page, with its LSN range."""

    first_lsn: Lsn
    last_lsn: Lsn
    is_self_contained: bool
    """True if the first record is a full-page image, or the page's first record ever."""
    data: bytes
    """The encoded records, concatenated."""


def page_changes(data: bytes, last_lsn: Lsn) -> PageChanges:
    first_lsn, _, page_prev_lsn, _, _, flags, _ = HEADER.unpack_from(data)
    return PageChanges(first_lsn, last_lsn, page_prev_lsn == LSN_ZERO or bool(flags & FLAG_WHOLE_PAGE), data)


def changes_up_to(encoded: Sequence[bytes], lsn: Lsn) -> PageChanges | None:
    """Return the records of a page that a read at this LSN needs, or None if all of them are newer."""
    end = len(encoded)
    if not end:
        return None
    last_lsn = lsn_of(encoded[-1])
    if last_lsn > lsn:
        end = bisect_right(encoded, lsn, key=lsn_of)
        if not end:
            return None
        last_lsn = lsn_of(encoded[end - 1])
    begin = next((at for at in range(end - 1, 0, -1) if is_whole(encoded[at])), 0)
    return page_changes(b"".join(encoded[begin:end]), last_lsn)


def changes_where(data: bytes, counts: Callable[[Lsn], bool]) -> PageChanges | None:
    """Return the records whose LSN satisfies `counts`, from the last full-page image on, or None if there are none."""
    return _encoded([record for record in iter_records(data) if counts(record.lsn)])


def merged_changes(overlapping: Sequence[PageChanges], after: Lsn) -> PageChanges | None:
    """Merge the records above `after` without duplicates. Return None if there are none.

    Of two copies of a record, a full-page image is preferred, because the records before it may not have been read.
    """
    by_lsn: dict[Lsn, RedoRecord] = {}
    for changes in overlapping:
        for record in iter_records(changes.data):
            if record.lsn > after and (record.lsn not in by_lsn or record.flags & FLAG_WHOLE_PAGE):
                by_lsn[record.lsn] = record
    return _encoded([by_lsn[lsn] for lsn in sorted(by_lsn)])


def _encoded(records: Sequence[RedoRecord]) -> PageChanges | None:
    kept = from_last_whole(records)
    return page_changes(b"".join(map(encode_record, kept)), kept[-1].lsn) if kept else None
