"""The table loop on real files and threads, with sound and damaged input."""

import os
import random
import select
import socket
import tempfile
import threading
from array import array
from collections import Counter
from contextlib import ExitStack
from functools import partial

import pytest
from xxhash import xxh3_64_intdigest

from db_instance.fast_path.fast_tables import TableGrant
from db_instance.fast_path.native_tables import TableCalls
from db_instance.files.extents import Extent
from db_instance.files.file import LentFile
from db_instance.files.pages import PAGE
from db_instance.mount import protocol
from db_instance.mount.protocol import Operation
from native import core, has
from runtime.fast_path import NO_PAGE_FILE, PageFile
from tests.harness.fuse_requests import fuse_request
from tests.harness.innodb_pages import INDEX, LOB, PAGE_BYTES, ROLLBACK_SEGMENT, UNDO_LOG, innodb_page
from tests.harness.lent_sockets import EventLoop, Link, Wire, any_number, damaged, leaked_bytes
from volume_client.places import NO_CACHE, LentCache, PagePlaces
from volume_client.versions import DATA

pytestmark = pytest.mark.skipif(not has(), reason="no C extensions")

_BLOCKS = 24
_SLOTS = 100
_TAG = b"sealed"


def _page(rng):
    return rng.randbytes(8) * (PAGE // 8)


def _unseal(stored, slot):
    return stored[len(_TAG) :] if stored.startswith(_TAG) else None


def _page_file(stack, pages, decrypt=None):
    file = stack.enter_context(tempfile.TemporaryFile(dir="/var/tmp"))  # noqa: SIM115
    prefix = _TAG if decrypt else b""
    os.write(file.fileno(), b"".join(prefix + page for page in pages))
    return PageFile(file.fileno(), len(prefix) + PAGE, decrypt)


def _read(unique, ino, offset, size):
    return fuse_request(Operation.READ, unique, ino, protocol.READ.pack(0, offset, size))


def _holes_max(calls, allowed):
    calls.append(("holes_max", allowed))
    return allowed


class _Machine:
    """A device with requests, some files, and the places of their pages."""

    def __init__(self, stack, seed):
        rng = self._rng = random.Random(seed)
        self.base, decrypt = rng.choice([0, 2**35]), rng.choice([None, _unseal])
        pages = range(self.base + 1, self.base + 1 + _SLOTS)
        cached = [_page(rng) for _ in range(_SLOTS)]
        tags, hashes = array("I", [0]) * _SLOTS, array("Q", map(xxh3_64_intdigest, cached))
        for page in pages:
            tags[page % _SLOTS] = page // _SLOTS + 1 + (rng.random() < 0.02)
            hashes[page % _SLOTS] ^= rng.random() < 0.01
        cache = LentCache(_page_file(stack, cached, decrypt), _SLOTS, tags, hashes, bytearray(_SLOTS))
        self.places = PagePlaces(
            {page: (1, _page(rng)) for page in rng.sample(pages, 20)},
            {page: slot for slot, page in enumerate(rng.sample(pages, 10))},
            _page_file(stack, [_page(rng) for _ in range(10)], decrypt),
            cache if rng.random() < 0.9 else NO_CACHE,
            rng.choice(
                [None, [(first, rng.choice(pages[:-4]), rng.choice([4, 4, 3])) for first in pages[::4]]]
            ),
        )
        self.calls = []
        self.grants = {ino: self._grant() for ino in range(1, 1 + rng.choice([1, 2, 12, 20]))}
        first, *others = self.requests = [self._request(unique) for unique in range(1, rng.randint(2, 26))]
        self.size, self.buffer = len(first), bytearray(first.ljust(20 * PAGE, b"\xee"))
        self.device = Wire(stack, Link(), print)
        self.device.near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 20)
        self.loop, self.answers = EventLoop(stack, [self.device]), []
        for request in others:
            self.device.feed(request)
        self.device.far.shutdown(socket.SHUT_WR)

    def _grant(self):
        rng = self._rng
        starts = [start for start in range(0, _BLOCKS, 3) if rng.random() < 0.9]
        extents = [
            Extent(start, self.base + rng.randint(1, _SLOTS - 2), rng.choice([2, 3, 3])) for start in starts
        ]
        written, frozen = ({block: _page(rng) for block in rng.sample(range(_BLOCKS), 3)} for _ in range(2))
        return TableGrant(
            LentFile(
                _BLOCKS * PAGE - rng.choice([0, 0, 1, 4 * PAGE, 5 * PAGE + 1]), extents, written, frozen
            ),
            rng.choice([0, PAGE, *[2 * PAGE] * 20]),
            rng.choice([0, 4, *[99] * 20]),
            partial(_holes_max, self.calls, rng.choice([0, 2, 99, 99])),
            rng.random() < 0.3,
            rng.random() < 0.5,
            self.places,
            built_below=rng.choice([0, 5, 5, 2**63]),
            skips_sync=rng.random() < 0.9,
            size_max=partial(int, rng.choice([0, _BLOCKS - 2, 99, 99]) * PAGE),
        )

    def _of_innodb(self, unique, ino):
        rng = self._rng
        if rng.random() < 0.3:
            return fuse_request(
                Operation.FSYNC, unique, ino, bytes(8) + bytes([rng.random() < 0.9]) + bytes(7)
            )
        first, data = rng.randrange(4), b""
        for number in range(first, first + rng.choice([1, 1, 2])):
            kind = rng.choice([INDEX, INDEX, INDEX, UNDO_LOG, ROLLBACK_SEGMENT, LOB])
            data += innodb_page(number + (rng.random() < 0.1), kind, rng.choice([1, 4, 5, 2**48 - 1, 2**48]))
        return fuse_request(
            Operation.WRITE, unique, ino, protocol.READ.pack(0, first * PAGE_BYTES, len(data)) + data
        )

    def _request(self, unique):
        rng = self._rng
        ino = rng.choice(list(self.grants)) if rng.random() < 0.99 else 99
        offset, size = 2 * PAGE * rng.randrange(_BLOCKS // 2 - 1), rng.choice([2, 2, 2, 4]) * PAGE
        if rng.random() < 0.03:
            offset = rng.choice(
                [offset + 1, offset + PAGE, _BLOCKS * PAGE, 2**64 - PAGE, any_number(rng, 64)]
            )
        if rng.random() < 0.2:
            request = self._of_innodb(unique, ino)
        elif rng.random() < 0.6:
            request = _read(
                unique, ino, offset, size if rng.random() < 0.97 else rng.choice([0, 1, 17 * PAGE])
            )
        else:
            body = protocol.READ.pack(0, offset, size) + rng.randbytes(8) * (size // 8)
            request = fuse_request(Operation.WRITE, unique, ino, body)
        return damaged(rng, request) or b"\0" if rng.random() < 0.03 else request

    def buffers(self):
        return {ino: grant.file.frozen | grant.file.written for ino, grant in self.grants.items()}

    def sizes(self):
        return {ino: grant.file.size for ino, grant in self.grants.items()}

    def grant(self, ino):
        self.calls.append(("grant", ino))
        return self.grants.get(ino)

    def book(self, written, reads, writes, cached_pages, waits=0):
        assert not waits
        for ino, size, *_ in written:
            self.grants[ino] = self.grants[ino]._replace(file=self.grants[ino].file._replace(size=size))
        self.calls.append(("book", written, reads, writes, cached_pages))


def _in_c(machine):
    calls = TableCalls(machine.device.near.fileno(), -1, machine.grant, machine.book)
    return core.run_tables(machine.loop.state, calls, machine.buffer, machine.size)


def _mapped(runs, number):
    return next((to + number - first for first, to, count in runs if 0 <= number - first < count), 0)


def _stored(file, slot):
    return os.pread(file.fd, file.slot_bytes, slot * file.slot_bytes)[-PAGE:]


def _committed(grant, block):
    places, page = grant.places, _mapped(grant.file.extents, block)
    if page in places.overlay:
        return _stored(places.overlay_file, places.overlay[page])
    if not (page := page if places.shared is None else _mapped(places.shared, page)):
        return bytes(PAGE)
    if page in places.memory:
        return places.memory[page][DATA]
    content, slot = _stored(places.cache.file, page % _SLOTS), page % _SLOTS
    assert (places.cache.tags[slot], places.cache.hashes[slot]) == (
        page // _SLOTS + 1,
        xxh3_64_intdigest(content),
    )
    return content


def _check_answers(machine, buffers, sizes):
    """Apply the answered writes to `buffers` and `sizes`, and compare each answered read."""
    for request, answer in zip(machine.requests, machine.device.sent(), strict=False):
        header, payload = protocol.decode_header(request), b""
        grant, buffer = machine.grants[header.node], buffers[header.node]
        if header.operation == Operation.FSYNC:
            assert grant.skips_sync
        else:
            _, offset, size = protocol.READ.unpack_from(request, protocol.HEADER_BYTES)
            if offset + size > sizes[header.node]:
                assert header.operation == Operation.WRITE
                assert offset <= sizes[header.node] and offset + size <= grant.size_max()
                sizes[header.node] = offset + size
                machine.calls.append(("grown",))
            blocks = range(offset // PAGE, (offset + size) // PAGE)
            if header.operation == Operation.READ:
                payload = b"".join(buffer.get(block) or _committed(grant, block) for block in blocks)
            else:
                buffer.update((block, request[-size:][at * PAGE :][:PAGE]) for at, block in enumerate(blocks))
                payload = protocol.WRITTEN.pack(size)
        assert answer == protocol.answer_header(header.unique, len(payload)) + payload
    assert (buffers, sizes) == (machine.buffers(), machine.sizes())


def _observe(seed):
    with ExitStack() as stack:
        machine = _Machine(stack, seed)
        buffers, sizes, unserved = machine.buffers(), machine.sizes(), _in_c(machine)
        assert machine.loop.hears_all()
        _check_answers(machine, buffers, sizes)
        return unserved, machine.calls


@pytest.mark.timeout(600)
@pytest.mark.seeds(1)
def test_reads_return_the_newest_content_and_refused_writes_change_nothing(seed):
    cases = 400
    met = Counter()
    for number in range(seed * cases, (seed + 1) * cases):
        unserved, calls = _observe(number)
        reports = [call[1:] for call in calls if call[0] == "book"]
        met.update(
            served_all=not unserved,
            refused=bool(unserved),
            many_files=len(reports) > 1,
            cached=any(cached for *_, cached in reports),
            holes=any(holes for written, *_ in reports for *_, holes, _, _ in written),
            grown=("grown",) in calls,
            logged=any(
                index and not is_ordered for written, *_ in reports for *_, is_ordered, index in written
            ),
        )
    assert min(met.values()) >= cases // 200, met


def test_no_memory_leaks():
    assert leaked_bytes(_observe, range(60)) < 500


@pytest.mark.parametrize(
    "changes",
    [{"extents": [(0, "page", 9)]}, {"extents": [5]}, {"extents": ()}, {"written": None}, {"size": None}],
)
def test_a_grant_of_other_types_is_an_error(changes):
    with ExitStack() as stack:
        cold = _ColdCache(stack)
        cold.grant = cold.grant._replace(file=cold.grant.file._replace(**changes))
        with pytest.raises((TypeError, SystemError)):
            cold.read()
        assert not cold.device.sent()


@pytest.mark.parametrize("name", ["holes_max", "size_max"])
@pytest.mark.parametrize("limit", [None, lambda: None, lambda: -1])
def test_no_block_is_added_without_valid_limits(name, limit):
    request = fuse_request(Operation.WRITE, 1, 1, protocol.READ.pack(0, PAGE, PAGE) + bytes(PAGE))
    with ExitStack() as stack:
        machine, file = _Machine(stack, 0), LentFile(PAGE, [], {}, {})
        grant = TableGrant(file, PAGE, 9, lambda: 9, False, False, machine.places, size_max=lambda: 9 * PAGE)
        machine.grants = {1: grant._replace(**{name: limit})}
        machine.size, machine.buffer = len(request), bytearray(request)
        with pytest.raises((TypeError, OverflowError)):
            _in_c(machine)
        assert not file.written and not machine.device.sent()


class _ColdCache:
    """One block whose page is in a local cache that must wait for its disk."""

    def __init__(self, stack, decrypt=None, *, is_corrupt=False):
        self.content = _page(random.Random(1))
        file = _page_file(stack, [bytes(PAGE), self.content], decrypt)
        os.fsync(file.fd)
        os.posix_fadvise(file.fd, 0, 0, os.POSIX_FADV_DONTNEED)
        hashes = array("Q", [0, xxh3_64_intdigest(self.content) ^ is_corrupt])
        places = PagePlaces(
            {}, {}, NO_PAGE_FILE, LentCache(file, 2, array("I", [0, 1]), hashes, bytearray(2))
        )
        self.grant = TableGrant(LentFile(PAGE, [Extent(0, 1, 1)], {}, {}), 0, 0, int, False, False, places)
        self.device, self.returns = Wire(stack, Link(), print), os.eventfd(0)
        stack.callback(os.close, self.returns)
        stack.callback(self.take_back, 0.0)
        self.loop, self.request = EventLoop(stack, [self.device]), _read(7, 1, 0, PAGE)

    def read(self):
        reports = []
        calls = TableCalls(
            self.device.near.fileno(),
            self.returns,
            lambda ino: self.grant,
            lambda *report: reports.append(report),
        )
        unserved = core.run_tables(
            self.loop.state._replace(idle_ms=0), calls, bytearray(self.request), len(self.request)
        )
        if unserved or not reports[0][-1]:
            pytest.skip("the disk has answered without a wait")

    def take_back(self, timeout_s):
        return core.take_back_reads(self.device.near.fileno(), timeout_s)


@pytest.mark.parametrize("decrypt", [None, _unseal])
def test_a_thread_answers_a_read_that_waits_for_the_disk(decrypt):
    with ExitStack() as stack:
        cold = _ColdCache(stack, decrypt)
        cold.read()
        select.select([cold.device.far], [], [], 60)
        assert cold.device.sent() == [protocol.answer_header(7, PAGE) + cold.content]
        assert cold.take_back(0.0) == (b"", False, False)


def test_a_thread_uses_no_function_that_the_grant_has_freed():
    """Each grant has a new bound method, which equals the earlier ones."""
    called = []

    class Decrypt:
        def __hash__(self):
            return 1

        def __eq__(self, other):
            return isinstance(other, Decrypt)

        def __call__(self, stored, slot):
            if threading.current_thread() is not threading.main_thread():
                called.append(id(self))
            return _unseal(stored, slot)

    first, second = Decrypt(), Decrypt()
    for decrypt in (first, second):
        with ExitStack() as stack:
            cold = _ColdCache(stack, decrypt)
            cold.read()
            assert select.select([cold.device.far], [], [], 60)[0]
    assert called == [id(first)] * 2


def test_a_thread_returns_a_read_of_a_corrupt_page():
    with ExitStack() as stack:
        cold = _ColdCache(stack, is_corrupt=True)
        cold.read()
        select.select([cold.returns], [], [], 60)
        assert cold.take_back(600.0) == (cold.request, False, False)
        assert not cold.device.sent()


def test_a_read_that_hangs_is_taken_back_and_never_answered():
    hangs, may_continue, has_continued = threading.Event(), threading.Event(), threading.Event()

    def hang(stored, slot):
        if threading.current_thread() is not threading.main_thread():
            hangs.set()
            may_continue.wait()
            has_continued.set()
        return _unseal(stored, slot)

    with ExitStack() as stack:
        stack.callback(may_continue.set)
        cold = _ColdCache(stack, hang)
        cold.read()
        assert hangs.wait(60)
        assert cold.take_back(600.0) == (b"", False, True)
        assert cold.take_back(0.0) == (cold.request, True, False)
        may_continue.set()
        assert has_continued.wait(60)
        later = _ColdCache(stack)
        later.read()
        assert select.select([later.device.far], [], [], 60)[0]
        assert not cold.device.sent()
