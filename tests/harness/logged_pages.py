"""A writer's page cache, fingerprints and encoder, with the pages that their records give."""

from collections.abc import Collection, Mapping

from volume.frame import HEADER_SIZE
from volume.limits import MIB
from volume.page import ZERO_PAGE
from volume.redo_record import HEADER, apply_records, lsn_of, split_records
from volume_client.fingerprints import new_fingerprints
from volume_client.page_cache import BYTES_PER_PAGE, PageCache
from volume_client.versions import DATA, Version, Versions
from volume_client.writing.commit_framing import frame_commit
from volume_client.writing.frames import Framer
from volume_client.writing.redo import Redo

_GROUP_PAGES = 1 << 30
_NEVER_WRITTEN = 0, ZERO_PAGE


class LoggedPages:
    """Logs commits as a writer does, applies the records as storage does, and compares the result with the true pages."""

    def __init__(self, cached_pages: int = 64, fingerprint_bytes: int = 32 * MIB) -> None:
        self.cache = PageCache(cached_pages * BYTES_PER_PAGE, 0, new_fingerprints(fingerprint_bytes))
        self.redo = Redo(self.cache, 0)
        self.stored: dict[int, Version] = {}
        self._framer = Framer(1, 1, _GROUP_PAGES, 1)
        self._framer.add_group(0, 0)

    def commit(self, pages: Mapping[int, bytes], table_pages: Collection[int] = ()) -> dict[int, bytes]:
        """Return the encoded record of each page that has one."""
        first, records = self._framer.next_lsn, {}
        if framed := frame_commit(pages, self.redo, self._framer, 1.0, _GROUP_PAGES, self.cache.vdl):
            self.cache.commit_all(framed.pages, first, pages, set(table_pages).intersection(framed.pages))
            records = dict(each for frame in framed.frames for each in split_records(frame.data, HEADER_SIZE))
            self.cache.vdl = framed.commit.lsn
        for page, content in pages.items():
            lsn, before = self.stored.get(page, _NEVER_WRITTEN)
            if record := records.get(page):
                assert HEADER.unpack_from(record)[2] in (0, lsn), f"the record of page {page} has an old base"
                self.stored[page] = lsn_of(record), apply_records(page, before, record)
            assert self.stored.get(page, _NEVER_WRITTEN)[DATA] == content, (
                f"the log gives a wrong page {page}"
            )
        self.cache.trim()
        return records

    def read(self, pages: range) -> None:
        """Cache pages as a read from storage does."""
        versions = [self.stored.get(page, _NEVER_WRITTEN) for page in pages]
        self.cache.add_run(pages, Versions.of(versions))
        self.cache.trim()
