"""Applies each record that a writer sends to the page's previous content, which it knows from the log alone.

So a difference against a wrong base shows at once, also if nobody would ever read that version.
"""

from collections.abc import Callable, Iterable

from volume.errors import CorruptPage
from volume.frame import frame_records, split_frames
from volume.ids import GroupId, Lsn, PageNumber
from volume.page import ZERO_PAGE
from volume.redo_record import FLAG_WHOLE_PAGE, RedoRecord, apply_records, encode_record
from volume_client.volume import Volume
from volume_client.writing.frames import Frame

_Newest = dict[tuple[GroupId, PageNumber], tuple[Lsn, bytes | None]]


def fingerprint_every_page(volume: Volume) -> None:
    """Let SQLite's files and the logs leave fingerprints too, and also the pages that the local cache has."""
    if fingerprints := volume._cache.fingerprints:
        fingerprints._of_tables, fingerprints.in_local_cache = fingerprints._committed, lambda pages: ()


class DifferenceChecker:
    """The records of all writers of one volume."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._records: dict[Lsn, RedoRecord] = {}

    def watch(self, volume: Volume) -> None:
        """Check the frames of this writer's general path and fast path from now on."""
        sent, newest = volume._log.unacknowledged, _Newest()
        add = sent.add

        def check_and_add(frames: Iterable[Frame]) -> None:
            for frame in frames:
                for _, data in split_frames(frame.data):
                    for record in frame_records(data):
                        self._check(frame.group, record, newest)
            add(frames)

        sent.add = check_and_add

    def _check(self, group: GroupId, record: RedoRecord, newest: _Newest) -> None:
        self._records[record.lsn] = record
        lsn, before = newest.get((group, record.page_number), (record.page_prev_lsn, None))
        if record.page_prev_lsn not in (lsn, 0):
            self._report(f"record {record.lsn} has the base {record.page_prev_lsn}, but its page is at {lsn}")
        try:
            newest[group, record.page_number] = record.lsn, self._result(record, before)
        except CorruptPage as error:
            self._report(f"a difference does not give the true page: {error}")

    def _result(self, record: RedoRecord, before: bytes | None) -> bytes | None:
        """Return None if the base is a commit of the fast path whose writer was killed before the booking."""
        chain = [record]
        while before is None and chain[-1].page_prev_lsn and not chain[-1].flags & FLAG_WHOLE_PAGE:
            if (earlier := self._records.get(chain[-1].page_prev_lsn)) is None:
                return None
            chain.append(earlier)
        return apply_records(
            record.page_number, before or ZERO_PAGE, b"".join(map(encode_record, chain[::-1]))
        )
