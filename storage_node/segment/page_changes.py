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
    first_lsn: Lsn
    last_lsn: Lsn
    need_nothing_before: bool
    """The first record holds the whole page, or is the page's first one ever."""
    data: bytes
    """Encoded records, one after the other."""


def page_changes(data: bytes, last_lsn: Lsn) -> PageChanges:
    first_lsn, _, page_prev_lsn, _, _, flags, _ = HEADER.unpack_from(data)
    return PageChanges(first_lsn, last_lsn, page_prev_lsn == LSN_ZERO or bool(flags & FLAG_WHOLE_PAGE), data)


def changes_up_to(encoded: Sequence[bytes], lsn: Lsn) -> PageChanges | None:
    """The records of a page that a read at this LSN needs; None if all of them are newer."""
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
    """The records that count; None if none does."""
    return _encoded([record for record in iter_records(data) if counts(record.lsn)])


def merged_changes(overlapping: Sequence[PageChanges], after: Lsn) -> PageChanges | None:
    """Each record above `after`, once; None if there is none.

    Of two copies of a record, one that holds the whole page is kept: the records before it may not have been read.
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
