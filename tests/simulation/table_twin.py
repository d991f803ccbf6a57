"""The Python twin of native/instance/table_io.c and native/instance/table_misses.c: the fast path of tables, without I/O and without threads."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable
from itertools import pairwise
from typing import Final

from xxhash import xxh3_64_intdigest

from db_instance.engines.mysql.files.file_names import FILE_NAMES
from db_instance.files.pages import PAGE
from db_instance.mount import protocol
from db_instance.mount.protocol import HEADER_BYTES, Operation
from db_instance.volume_io.fast_tables import TableGrant, TableWrites
from db_instance.volume_io.remote_reads import Route
from runtime.fast_path import PageFile
from tests.simulation.commit_twin import Outcome
from tests.simulation.remote_twin import SMALL_READ_PAGES, RemoteTwin
from volume.limits import READ_PAGES_MAX
from volume.page import ZERO_PAGE

_DATA_AT: Final = HEADER_BYTES + protocol.READ.size
_SYNC_FLAGS_AT: Final = HEADER_BYTES + 8
_ROUTES_MAX: Final = 16
_TABLES_MAX: Final = 8


def _page_of(grant: TableGrant, block: int) -> int:
    return _find_in(grant.file.extents, block)


def _find_in(extents, block: int) -> int:
    if at := bisect_right(extents, block, key=lambda extent: extent[0]):
        first, page, count = extents[at - 1]
        return page + block - first if block < first + count else 0
    return 0


def _is_cached(grant: TableGrant, page: int) -> bool:
    _, slots, tags, *_ = grant.places.cache
    return bool(slots) and page % slots < len(tags) and tags[page % slots] == page // slots + 1


def _fits_one_request(grant: TableGrant, pages: list[int], *, is_large: bool) -> bool:
    cached = [is_large and _is_cached(grant, page) for page in pages]
    return 2 * sum(cached) < len(pages) and not cached[0] and all(low < high for low, high in pairwise(pages))


def _leads_to(route: Route, page: int) -> bool:
    return route.first_page <= page <= route.last_page and 0 <= page - route.page_base < 2**32


def _cached_slot(grant: TableGrant, page: int) -> int | None:
    _, slots, _, _, used, _ = grant.places.cache
    if not _is_cached(grant, page):
        return None
    used[page % slots] = 1
    return page % slots


class TableTwin:
    """Serves requests for tables until `book` is called."""

    def __init__(
        self,
        grant: Callable[[int], TableGrant | None],
        book: Callable[[list, int, int, int], None],
        load: Callable[[PageFile, int], bytes | None],
        answer: Callable[[bytes], None],
        remote: RemoteTwin | None = None,
        route: Callable[[object, int], Route | None] | None = None,
    ) -> None:
        """`load` returns the page in a slot of a local file, or None if it cannot."""
        self._grant, self._book, self._load, self._send_answer = grant, book, load, answer
        self._remote, self._route = remote, route
        self._routes: list[Route] = []
        self._grants: dict[int, TableGrant | None] = {}
        self._written: dict[int, TableWrites] = {}
        self._allowed: dict[int, int] = {}
        self._totals = Counter[str]()

    def book(self) -> None:
        totals = self._totals
        if totals["reads"] or totals["writes"]:
            written = [self._written[ino] for ino in self._grants if ino in self._written]
            self._book(written, totals["reads"], totals["writes"], totals["cached_pages"])
        self._grants, self._written, self._totals, self._routes = {}, {}, Counter(), []
        self._allowed = {}

    def serve(self, request: bytes) -> Outcome:
        if (
            len(request) >= _SYNC_FLAGS_AT + 4
            and protocol.decode_header(request).operation == Operation.FSYNC
        ):
            return self._sync(protocol.decode_header(request), data_only=bool(request[_SYNC_FLAGS_AT] & 1))
        if len(request) < _DATA_AT:
            return Outcome.REFUSED
        header, data = protocol.decode_header(request), request[_DATA_AT:]
        _, offset, size = protocol.READ.unpack_from(request, HEADER_BYTES)
        is_read = header.operation == Operation.READ
        fits = (
            size <= READ_PAGES_MAX * PAGE
            if is_read
            else header.operation == Operation.WRITE and size == len(data)
        )
        if not fits or not size or offset % PAGE or size % PAGE:
            return Outcome.REFUSED
        if (grant := self._grant_of(header.node)) is None or offset + size > grant.file.size:
            return Outcome.REFUSED
        blocks = range(offset // PAGE, (offset + size) // PAGE)
        if is_read:
            return self._read(grant, request[:_DATA_AT], blocks)
        if not grant.write_alignment or offset % grant.write_alignment or size % grant.write_alignment:
            return Outcome.REFUSED
        return self._write(grant, header, blocks, data)

    def _sync(self, header: protocol.Header, *, data_only: bool) -> Outcome:
        grant = self._grant_of(header.node) if data_only else None
        if grant is None or not grant.skips_sync or self._writes_to(header.node).is_ordered:
            return Outcome.REFUSED
        self._answer(header.unique, b"")
        return Outcome.DONE

    def _writes_to(self, ino: int) -> TableWrites:
        return self._written.get(ino) or TableWrites(ino, 0, [], is_ordered=False, newest_index=0)

    def _grant_of(self, ino: int) -> TableGrant | None:
        if ino not in self._grants:
            if len(self._grants) == _TABLES_MAX:
                self.book()
            self._grants[ino] = self._grant(ino)
        return self._grants[ino]

    def _read(self, grant: TableGrant, request: bytes, blocks: range) -> Outcome:
        if len(blocks) > SMALL_READ_PAGES:
            return self._miss(grant, request, blocks)
        found = []
        for block in blocks:
            if isinstance(place := self._find(grant, block), int):
                place = _cached_slot(grant, place)
            if place is None:
                return self._miss(grant, request, blocks)
            found.append(place)
        cache = grant.places.cache
        slots = {at: slot for at, slot in enumerate(found) if isinstance(slot, int)}
        for at, slot in slots.items():
            found[at] = self._load(cache.file, slot)
            if found[at] is None or xxh3_64_intdigest(found[at]) != cache.hashes[slot]:
                return Outcome.REFUSED
        self._answer(protocol.decode_header(request).unique, b"".join(found))
        self._totals.update(reads=1, cached_pages=len(slots))
        return Outcome.DONE

    def _miss(self, grant: TableGrant, request: bytes, blocks: range) -> Outcome:
        remote = self._remote
        if remote is None or grant.places.storage is None or not remote.has_room(len(blocks)):
            return Outcome.REFUSED
        places = [self._find(grant, block) for block in blocks]
        pages = [each for each in places if isinstance(each, int)]
        if not _fits_one_request(grant, pages, is_large=len(blocks) > SMALL_READ_PAGES):
            return Outcome.REFUSED
        if remote.continues_scan(protocol.decode_header(request).node, blocks):
            return Outcome.REFUSED
        route = self._route_to(grant, pages[0])
        if route is None or not _leads_to(route, pages[-1]) or (route.expects and route.expects(pages[0])):
            return Outcome.REFUSED
        if None in places or not remote.send(request, places, route):
            return Outcome.REFUSED
        self._totals.update(reads=1)
        return Outcome.DONE

    def _route_to(self, grant: TableGrant, page: int) -> Route | None:
        route = next((each for each in self._routes if _leads_to(each, page)), None)
        if route is None and (route := self._route(grant.places.storage, page)):
            self._routes[_ROUTES_MAX - 1 :] = [route]
        return route

    def _find(self, grant: TableGrant, block: int) -> bytes | int | None:
        """Return a block's content, or its page if that is in the local cache or in storage. None if the overlay fails."""
        places = grant.places
        if content := grant.file.written.get(block) or grant.file.frozen.get(block):
            return content
        if not (page := _page_of(grant, block)):
            return ZERO_PAGE
        if page in places.overlay:
            return self._load(places.overlay_file, places.overlay[page])
        if places.shared is not None and not (page := _find_in(places.shared, page)):
            return ZERO_PAGE
        return places.memory[page].data if page in places.memory else page

    def _holes_allowed(self, grant: TableGrant, ino: int) -> int:
        self._allowed[ino] = self._allowed.get(ino) or grant.holes_max()
        return self._allowed[ino]

    def _write(self, grant: TableGrant, header: protocol.Header, blocks: range, data: bytes) -> Outcome:
        holes = [block for block in blocks if not _page_of(grant, block)]
        if self._totals["added"] >= grant.blocks_max or (
            holes and self._totals["holes"] + len(holes) > self._holes_allowed(grant, header.node)
        ):
            return Outcome.REFUSED
        added = sum(block not in grant.file.written for block in blocks)
        grant.file.written.update(
            (block, data[at * PAGE : (at + 1) * PAGE]) for at, block in enumerate(blocks)
        )
        ino, added_before, holes_before, is_ordered, newest = self._writes_to(header.node)
        if grant.precedes_log:
            index = FILE_NAMES.index_of(blocks.start * PAGE, data)
            is_ordered |= index is None or index >= grant.built_below
            newest = max(newest, index or 0)
        self._written[ino] = TableWrites(ino, added_before + added, holes_before + holes, is_ordered, newest)
        self._totals.update(writes=1, added=added, holes=len(holes))
        self._answer(header.unique, protocol.WRITTEN.pack(len(data)))
        for block in blocks if grant.needs_old_content and len(blocks) <= SMALL_READ_PAGES else ():
            page = _page_of(grant, block)
            if not page or page in grant.places.memory or _cached_slot(grant, page) is None:
                break
        return Outcome.DONE_AND_STOP if is_ordered else Outcome.DONE

    def _answer(self, unique: int, payload: bytes) -> None:
        self._send_answer(protocol.answer_header(unique, len(payload)) + payload)
