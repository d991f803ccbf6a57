"""The fast path's reads from storage: its threads answer each read at most once, and only with verified pages."""

import ctypes
import os
import random
import select
import socket
import struct
import tempfile
import threading
from array import array
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cache

import pytest

from db_instance.fast_path.fast_tables import TableGrant
from db_instance.fast_path.native_reads import NativeReads
from db_instance.fast_path.native_tables import TableCalls
from db_instance.fast_path.remote_reads import Outcome, Route
from db_instance.files.extents import Extent
from db_instance.files.file import LentFile
from db_instance.files.pages import PAGE
from db_instance.mount import protocol
from db_instance.mount.protocol import Operation
from native import core, has
from proto import storage_pb2 as pb
from runtime.fast_path import PageFile
from runtime.rpc import link
from runtime.rpc.storage_messages import pages_message
from runtime.rpc.stream_format import HEAD, PING
from tests.harness.fuse_requests import fuse_request
from tests.harness.lent_sockets import EventLoop, Link, Wire, drain, leaked_bytes, messages_in, packet
from tests.harness.tls_sessions import TlsSessions, needs_libssl, with_wrong_tag
from volume.packed_pages import PackedPages
from volume.page import checksum, pack_page
from volume.page_block import pack_block
from volume.page_parts import PageParts
from volume_client.places import NO_CACHE, NO_PLACES, LentCache, PagePlaces
from volume_client.reading.read_batcher import ExpectedPages
from volume_client.run_cache import CachedRun, RunCache

pytestmark = pytest.mark.skipif(not has(), reason="no C extensions")

_COMMON_FIELDS = pb.ReadPagesRequest(volume=7, epoch=3, takes_blocks=True).SerializeToString()
_NEVER_S = 3600.0
_GROUP_PAGES = 20_000
_EXTENT = 24
_BLOCKS = 6 * _EXTENT


def _content(number):
    return number.to_bytes(8) * (PAGE // 8)


def _read(unique, block, count, ino=1):
    return fuse_request(Operation.READ, unique, ino, protocol.READ.pack(0, block * PAGE, count * PAGE))


@cache
def _parts(number):
    image = pack_page(_content(number))
    return PageParts(number + 5, image, checksum(image))


def _reply(asked, fault=""):
    singles = {number: _parts(number) for number in asked.page}
    reply = pages_message(asked.id + 1000 * (fault == "other id"), PackedPages([], [], singles), asked.page)
    reply.image_crc[-1] ^= fault == "corrupt"
    return (pb.ReadPagesReply(id=asked.id, error="behind") if fault == "error" else reply).SerializeToString()


def _grant(extents, places, written=None):
    return TableGrant(LentFile(2**30, extents, written or {}, {}), 0, 0, int, False, False, places)


def _expected(in_flight=(), runs=(), stale=()):
    cached = RunCache()
    for pages in runs:
        cached.add(CachedRun(pages, set(stale)))
    return ExpectedPages(dict.fromkeys(in_flight), *cached.lend())


class _InC:
    """A mount's reads in C. A connection's replies are served in the calling thread."""

    def __init__(self, stack, grant, route):
        self.device = Wire(stack, Link(), print)
        self.reads = NativeReads(self.device.near.fileno())
        self._stack, self._loop = stack, EventLoop(stack, [self.device]).state._replace(idle_ms=0)
        self._calls = TableCalls(
            self.device.near.fileno(), -1, grant, lambda *_: None, self.reads.capsule, route
        )
        self._wires = {}
        stack.callback(self.reads.collect, cancel=True)

    def connect(self, node):
        wire = Wire(self._stack, Link(kind=socket.SOCK_STREAM), print)
        connection = core.new_read_connection(self.reads.capsule, node, link.Link(wire.near.fileno()))
        self._wires[connection] = wire
        return connection

    def run(self, first, *others):
        """Serve requests until one is refused, and return that one."""
        for request in others:
            self.device.feed(request)
        unserved = core.run_tables(self._loop, self._calls, buffer := bytearray(first), len(first))
        drain(self.device.near)
        return bytes(buffer[:unserved])

    def asked(self, connection):
        return messages_in(b"".join(self._wires[connection].sent()))

    def reply_and_close(self, connection, replies):
        self._wires[connection].feed(packet(b"", PING).join(map(packet, replies)))
        core.serve_read_connection(connection)
        return self.device.sent()


def _random_grant(stack, rng, base):
    firsts = [
        base + rng.choice([1, 16_380, _GROUP_PAGES - 60]) + block for block in range(0, _BLOCKS, _EXTENT)
    ]
    extents = [Extent(at * _EXTENT, first, _EXTENT - rng.choice([0, 2])) for at, first in enumerate(firsts)]
    pages = [first + at for first in firsts for at in range(_EXTENT)]
    file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
    os.write(file.fileno(), rng.randbytes(8) * (PAGE // 2))
    slots, tags, share = 4096, array("I", [0]) * 4096, rng.choice([0.1, 0.5])
    for page in pages:
        tags[page % slots] = (page // slots + 1) * (rng.random() < share)
    local = LentCache(PageFile(file.fileno()), slots, tags, array("Q"), bytearray(slots))
    places = PagePlaces(
        {page: (1, _content(2**50 + page)) for page in rng.sample(pages, 12)},
        {page: slot for slot, page in enumerate(rng.sample(pages, 5))},
        PageFile(file.fileno()),
        rng.choice([local, NO_CACHE, NO_CACHE]),
        rng.choice([None, sorted((first, first + 8, _EXTENT - 1) for first in firsts)]),
        "storage" if rng.random() < 0.97 else None,
    )
    return _grant(
        extents, places, {block: _content(2**51 + block) for block in rng.sample(range(_BLOCKS), 8)}
    )


def _random_reads(rng, sizes):
    """Their answers fit into the device's buffer."""
    block, left = 0, 60
    for unique in range(1, 16):
        block, count = rng.choice([block, rng.randrange(_BLOCKS)]), rng.choice(sizes)
        if (left := left - count) >= 0:
            yield _read(unique, block, count)
        block += count


def _without_times(report):
    answered, returned = (
        [(node, *rest) for node, _, *rest in each] for each in (report.answered, report.returned)
    )
    large = [(pages, lsns, bytes(data)) for pages, lsns, data in report.large]
    return report._replace(answered=answered, returned=returned, large=large)


def _observe(seed):
    rng, sent = random.Random(seed), 0
    base = rng.choice([0, 2**21 * _GROUP_PAGES])

    def route(storage, page):
        group, hedge_s = (page - 1) // _GROUP_PAGES, rng.choice([0.0, *[_NEVER_S] * 6])
        before, lsn = group * _GROUP_PAGES, rng.getrandbits(60)
        expected = rng.choice([_expected(), _expected([page + 2], [range(page + 4, page + 20)], [page + 6])])
        place = group, before + 1, before + _GROUP_PAGES, before if base else 0
        found = Route(*place, _COMMON_FIELDS, connections, hedge_s, 0.0, lsn, lsn // 2, expected)
        return found if rng.random() < 0.95 else None

    with ExitStack() as stack:
        grant = _random_grant(stack, rng, base)
        mount = _InC(stack, lambda ino: grant, route)
        connections, reports = (mount.connect("a"), mount.connect("b")), []
        requests = list(
            _random_reads(rng, [1, 2, 2, 2, 4, 4, 16, 30] if grant.places.cache is NO_CACHE else [17, 26])
        )
        while requests:
            count = rng.choice([1, 1, 3, 12])
            mount.run(*requests[:count])
            reports.append(mount.reads.collect(cancel=rng.random() < 0.05))
            del requests[:count]
        for connection in connections:
            asked = list(map(pb.ReadPagesRequest.FromString, mount.asked(connection)))
            faults = [*[""] * 9, "corrupt", "error", "other id"]
            replies = [
                _reply(each, rng.choice(faults)) for each in rng.sample(asked * 2, 3 * len(asked) // 2)
            ]
            sent += len(asked)
            mount.reply_and_close(connection, replies)
        reports.append(mount.reads.collect(cancel=False))
        assert sum(len(report.answered) + len(report.returned) for report in reports) == sent
        for report in reports:
            for pages, lsns, data in (*report.large, (report.pages, report.lsns, b"".join(report.contents))):
                numbers = [(page - 1) % _GROUP_PAGES + 1 if base else page for page in pages]
                assert lsns == [_parts(number).lsn for number in numbers]
                assert bytes(data) == b"".join(map(_content, numbers))
        return list(map(_without_times, reports))


@pytest.mark.timeout(600)
@pytest.mark.seeds(1)
def test_each_sent_read_is_reported_once_with_the_pages_of_its_reply(seed):
    cases = 150
    met = Counter()
    for number in range(seed * cases, (seed + 1) * cases):
        for report in _observe(number):
            met.update(Outcome(outcome).name for _, _, outcome, _ in report.returned)
            met.update(small=bool(report.pages), large=bool(report.large))
            met.update(mixed=any(pages * PAGE < size for _, pages, (_, _, size) in report.answered))
    assert len(met) == 6 and min(met.values()) >= cases // 50, met


def test_no_memory_leaks():
    assert leaked_bytes(_observe, range(20)) < 500


class _OneFile(_InC):
    """A file whose block n is page n + 1, and is only in storage."""

    def __init__(self, stack):
        grant = _grant([Extent(0, 1, 2**18)], NO_PLACES._replace(storage="storage"))
        super().__init__(stack, lambda ino: grant, lambda storage, page: self.route)
        self.route = Route(0, 1, 2**18, 0, _COMMON_FIELDS, (), _NEVER_S, 0.0, 9, 8, _expected())

    def add(self, connection):
        self.route = self.route._replace(connections=(*self.route.connections, connection))

    def add_thread(self, node, wants_dense=False):
        """Return the node's end of a connection that a thread serves."""
        near, far = map(self._stack.enter_context, socket.socketpair())
        self.add(
            self._stack.enter_context(
                self.reads.serving(node, link.OwnedSocket(near.fileno(), None, b"", 600, 600), wants_dense)
            )
        )
        return far

    def next_report(self):
        assert select.select([self.reads.timer], [], [], 60)[0]
        return self.reads.collect(cancel=False)


@pytest.fixture
def mount():
    with ExitStack() as stack:
        yield _OneFile(stack)


def _next_request(node):
    head = node.recv(HEAD.size, socket.MSG_WAITALL)
    return (
        pb.ReadPagesRequest.FromString(node.recv(HEAD.unpack(head)[0], socket.MSG_WAITALL)) if head else None
    )


def _answer(unique, block, count):
    return protocol.answer_header(unique, count * PAGE) + b"".join(
        _content(block + 1 + at) for at in range(count)
    )


@pytest.mark.parametrize(
    "changes",
    [
        {"connections": []},
        {"connections": (5,)},
        {"common_fields": bytes(65)},
        {"required": -1},
        {"expected": ExpectedPages([], [], {})},
        {"expected": ExpectedPages({}, ["1"], {})},
        {"expected": ExpectedPages({}, [1], {1: CachedRun(range(1, 3), None)})},
    ],
)
def test_a_route_of_other_types_is_an_error(mount, changes):
    mount.add(connection := mount.connect("a"))
    mount.route = mount.route._replace(**changes)
    with pytest.raises((TypeError, ValueError, OverflowError)):
        mount.run(_read(1, 0, 2))
    assert not mount.asked(connection)


def test_pages_in_flight_or_in_a_run_are_left_to_the_general_path(mount):
    mount.add(mount.connect("a"))
    runs = [range(3, 6), range(6, 8), range(12, 14)]
    mount.route = mount.route._replace(expected=_expected(in_flight=[10], runs=runs, stale=[4]))
    refused = {page for page in range(16, 0, -1) if mount.run(_read(page, page - 1, 1))}
    assert refused == {3, 5, 6, 7, 10, 12, 13}


def test_queued_misses_delay_the_event_loop_only_for_a_few_requests(mount):
    mount.add(connection := mount.connect("a"))
    assert not mount.run(*(_read(unique, 10 * unique, 2) for unique in range(40)))
    assert 1 < len(mount.asked(connection)) <= 24


@pytest.mark.parametrize(("pages", "reads_max"), [(1, 64), (256, 32)])
def test_reads_in_flight_and_their_memory_are_bounded(mount, pages, reads_max):
    mount.add(mount.connect("a"))
    assert sum(not mount.run(_read(unique, 0, pages)) for unique in range(70)) == reads_max
    assert len(mount.reads.collect(cancel=True).returned) == reads_max
    assert not mount.run(_read(70, 0, pages))


def test_a_late_read_is_never_answered_and_its_node_gets_no_reads_until_it_replies(mount):
    node = mount.add_thread("a")
    assert not mount.run(_read(1, 0, 2))
    patient, mount.route = mount.route, mount.route._replace(hedge_s=0.001)
    assert not mount.run(late := _read(2, 10, 2))
    assert _without_times(mount.next_report()).returned == [("a", 2, Outcome.LATE, late)]
    mount.route = patient
    assert mount.run(_read(3, 20, 2))
    first, second = _next_request(node), _next_request(node)
    node.sendall(packet(_reply(second)) + packet(_reply(first)))
    assert mount.next_report().pages == [1, 2]
    assert mount.device.sent() == [_answer(1, 0, 2)]
    assert not mount.run(_read(4, 30, 2))


@pytest.mark.parametrize("wants_dense", [False, True])
def test_only_a_distant_connection_asks_for_dense_replies(mount, wants_dense):
    node = mount.add_thread("a", wants_dense)
    mount.run(_read(1, 0, 1))
    asked, block = _next_request(node), pack_block({1: (6, _content(1)), 2: (7, os.urandom(PAGE))})
    assert asked.wants_dense == wants_dense
    reply = pb.ReadPagesReply(id=asked.id, block=[block], block_crc=[checksum(block)])
    node.sendall(packet(dense := core.dense_reply(reply.SerializeToString(), [1])))
    assert pb.ReadPagesReply.FromString(dense).dense and mount.next_report().answered
    assert mount.device.sent() == [_answer(1, 0, 1)]


def test_a_closed_connection_returns_its_reads(mount):
    node = mount.add_thread("a")
    assert not mount.run(request := _read(1, 0, 2))
    node.close()
    assert _without_times(mount.next_report()).returned == [("a", 2, Outcome.FAILED, request)]
    assert mount.run(request)


def _serve_as_node(node, replied):
    with node, suppress(OSError):
        while asked := _next_request(node):
            node.sendall(packet(_reply(asked, "" if asked.id % 17 else "corrupt")))
            replied.set()


def test_each_read_is_answered_or_returned_exactly_once_while_threads_race_with_reports():
    rng, replied = random.Random(1), threading.Event()
    with ThreadPoolExecutor(2) as pool, ExitStack() as stack:
        mount = _OneFile(stack)
        for name in "ab":
            pool.submit(_serve_as_node, mount.add_thread(name).dup(), replied)
        for turn in range(200):
            reads = {
                unique: (100 * rng.randrange(300), rng.choice([2, 2, 18]))
                for unique in range(3 * turn, 3 * turn + 3)
            }
            replied.clear()
            mount.run(*(_read(unique, *part) for unique, part in reads.items()))
            assert replied.wait(60)
            reports = [mount.reads.collect(cancel=False) if turn % 20 else mount.next_report()]
            reports.append(mount.reads.collect(cancel=True))
            for *_, request in (each for report in reports for each in report.returned):
                del reads[protocol.decode_header(request).unique]
            assert sorted(mount.device.sent()) == sorted(
                _answer(unique, *part) for unique, part in reads.items()
            )
            assert sum(len(report.answered) for report in reports) == len(reads)


def _ask_over_tls(mount, sessions, counts):
    """Send reads of these numbers of pages. Return the node's socket and its encrypted replies."""
    (near, node), asked = map(mount._stack.enter_context, socket.socketpair()), []
    owned = link.OwnedSocket(near.fileno(), sessions.ours, b"", 600, 600)
    mount.add(mount._stack.enter_context(mount.reads.serving("a", owned)))
    for unique, count in enumerate(counts):
        assert not mount.run(_read(unique, 100 * unique, count))
    while len(asked) < len(counts):
        asked += map(pb.ReadPagesRequest.FromString, sessions.to_peer(node.recv(1 << 16)))
    return node, [sessions.from_peer(_reply(each)) for each in asked]


@pytest.mark.parametrize("is_native", [True, False])
@needs_libssl
def test_a_busy_connection_keeps_the_order_of_its_requests(mount, tmp_path, is_native):
    counts, answered = [18, *[1] * 20], 0
    node, replies = _ask_over_tls(mount, TlsSessions(tmp_path, is_native=is_native), counts)
    for at in range(0, len(data := b"".join(replies)), 97):
        node.sendall(data[at : at + 97])
    while answered < len(counts):
        report = mount.next_report()
        assert not report.returned
        answered += len(report.answered)
    assert mount.device.sent() == [_answer(at, 100 * at, count) for at, count in enumerate(counts)]


@needs_libssl
def test_a_read_is_answered_while_another_thread_holds_the_gil(mount, tmp_path):
    node, (reply,) = _ask_over_tls(mount, TlsSessions(tmp_path), [2])
    with_gil = ctypes.PyDLL(None)
    device = ctypes.create_string_buffer(struct.pack("ihh", mount.device.far.fileno(), select.POLLIN, 0))
    assert with_gil.write(node.fileno(), reply, len(reply)) == len(reply)
    assert with_gil.poll(device, 1, 20_000) == 1
    assert mount.device.sent() == [_answer(0, 0, 2)]


@pytest.mark.parametrize("is_native", [True, False])
@needs_libssl
def test_a_damaged_record_fails_the_reads_of_its_connection(mount, tmp_path, is_native):
    node, (first, second) = _ask_over_tls(mount, TlsSessions(tmp_path, is_native=is_native), [2, 2])
    node.sendall(with_wrong_tag(first) + second)
    assert len(mount.next_report().returned) == 2
    assert not mount.device.sent()
