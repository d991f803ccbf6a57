"""The commit loop on real sockets, with sound and damaged input.

Storage's own decoders check the frames. The nodes respond while Python serves a request for another file.
"""

import random
import socket
import struct
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, NamedTuple

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from db_instance.fast_path.fast_commit import CommitGrant, KnownPage, Window
from db_instance.fast_path.native_commit import CommitRun
from db_instance.fast_path.native_commit import _Outcome as Outcome
from db_instance.fast_path.native_tables import TableCalls
from db_instance.files.pages import PAGE
from db_instance.mount import protocol
from db_instance.mount.protocol import Operation
from proto.storage_pb2 import AppendReply
from runtime.rpc.log_compression import compress_once, expand
from runtime.rpc.log_messages import encode_ack, read_log
from runtime.rpc.stream_format import HEAD
from tests.harness.fuse_requests import fuse_request
from tests.harness.lent_sockets import (
    EventLoop,
    Link,
    Wire,
    any_number,
    damaged,
    drain,
    leaked_bytes,
    messages_in,
    odd_packet,
    packet,
    varint,
)
from volume.frame import frame_records, split_frames
from volume.page import PACKED_ZEROS, ZERO_PAGE
from volume.redo_record import FLAG_WHOLE_PAGE, RedoRecord, apply_records, encode_record, only_page
from volume_client.writing.fast_log import Chain, ChainReport, LogEnd, LogGrant, LogReport

run_commits = pytest.importorskip("native._core").run_commits

_LOGS: Final = (7, 8)
_OTHER: Final = 9
_NOISE: Final = random.Random(0).randbytes(4 * PAGE)
_A_VOTE_EACH: Final = 0x111111111111
_CHAIN: Final = Chain(0, 1000, 0b1111, 0b1111, 1, 0, _A_VOTE_EACH)
_END: Final = LogEnd(1, 1, [_CHAIN], 1001, 1000, 2**62, 0, 512)
"""Its stamp is in the future, so commits keep it."""


class Case(NamedTuple):
    """The inputs of one run."""

    grant: CommitGrant
    requests: list[bytes]
    """The end of the device follows them."""
    attributes: tuple[bytes | None, ...] = (None,)
    links: tuple[Link, ...] = (Link(),) * 4
    seed: int = 0
    fault_rate: float = 0.0
    """The fault rate of the nodes' replies, and of the requests that Python serves."""


def _write(unique: int, ino: int, offset: int, data: bytes) -> bytes:
    return fuse_request(Operation.WRITE, unique, ino, protocol.READ.pack(0, offset, len(data)) + data)


def _sync(unique: int, ino: int, flags: int = 1) -> bytes:
    return fuse_request(Operation.FSYNC, unique, ino, struct.pack("<8xI4x", flags))


_NODES_ANSWER: Final = fuse_request(Operation.LSEEK, 1, _OTHER)


def _content(rng: random.Random, size: int) -> bytes:
    """Often the same as before, or with zeros at its end."""
    start = rng.choice([0, 0, rng.randrange(PAGE)])
    return _NOISE[start : start + rng.choice([size, size, rng.randint(0, size), 0])].ljust(size, b"\0")


def _window(rng: random.Random, ino: int) -> Window:
    pages = [100 * ino + index for index in rng.sample(range(100), rng.choice([1, 4, 8, 8, 64]))]
    offset, grows = rng.choice([0, 2 * PAGE, 2**40]), rng.random() < 0.5
    size = offset + (rng.choice([0, PAGE, rng.randrange(2 * PAGE)]) if grows else (len(pages) + 1) * PAGE)
    known = []
    for page in (*pages[: -(-(size - offset) // PAGE)][:3], *[ino] * grows):
        if rng.random() < 0.9:
            lsn, committed = rng.choice([(0, None), (0, ZERO_PAGE), *[(900, _content(rng, PAGE))] * 8])
            written = _content(rng, PAGE) if page != ino and rng.random() < 0.2 else None
            known.append(KnownPage(page, lsn, committed, written))
    committed_size = rng.choice([size, offset]) if grows else size
    return Window(ino, offset, pages, known, size, committed_size, _content(rng, PAGE) if grows else None)


def _requests(rng: random.Random, windows: list[Window], fault_rate: float) -> list[bytes]:
    found, ends = [], {each.ino: each.size if each.inode else each.offset for each in windows}
    for unique in range(2, rng.randint(3, 16)):
        window = rng.choice(windows)
        ino, unit = window.ino, rng.choice([1, 512, PAGE, 2 * PAGE] if window.inode else [512, 2 * PAGE])
        offset = max(window.offset, ends[ino] // unit * unit)
        if rng.random() < fault_rate:
            window_end = window.offset + len(window.pages) * PAGE
            offset = (
                rng.choice([offset - 1, offset + 1, offset + PAGE, window_end - 1, window_end, -1]) % 2**64
            )
        kind = rng.choice(["write"] * 4 + ["sync"] * 3 + ["read", "attributes"])
        if kind == "write":
            size = rng.randint(1, 300) if unit == 1 else unit
            ends[ino] = max(ends[ino], min(offset, ends[ino]) + rng.choice([size, size // 4]))
            request = _write(unique, ino, offset, _content(rng, size))
        elif kind == "sync":
            request = _sync(unique, ino, rng.choice([0, 2, 3]) if rng.random() < fault_rate else 1)
        elif kind == "read":
            offset = offset if rng.random() < fault_rate else window.offset
            body = protocol.READ.pack(0, offset, rng.choice([1, PAGE, PAGE, 2 * PAGE, any_number(rng, 32)]))
            request = fuse_request(Operation.READ, unique, ino, body)
        else:
            operation = rng.randrange(50) if rng.random() < fault_rate else Operation.GETATTR
            request = fuse_request(operation, unique, ino, bytes(rng.choice([0, 16, 40])))
        found.append(damaged(rng, request) or b"\0" if rng.random() < fault_rate else request)
        found += [_NODES_ANSWER] * (rng.random() < (0.9 if kind == "sync" else 0.3))
    return found


def _chains(rng: random.Random, last_lsn: int, nodes: int) -> list[Chain]:
    """The inodes and each of the logs may lie in another group."""
    group, chains = any_number(rng, 32), []
    for at, first_page in enumerate(rng.choice([[1], [1], [1, 700], [1, 800], [1, 700, 800]])):
        quorum = sum(1 << node for node in rng.sample(range(nodes), 4))
        bits, base = quorum | rng.getrandbits(nodes), rng.choice([0, first_page - 1])
        chains.append(Chain(group ^ at, last_lsn - at, bits, quorum, first_page, base, _A_VOTE_EACH))
    return chains


def _case(seed: int) -> Case:
    rng = random.Random(seed)
    fault_rate = rng.choice([0, 0.02, 0.1])
    windows = [_window(rng, ino) for ino in _LOGS[: rng.randint(1, 2)]]
    last_lsn, nodes = 1000 + any_number(rng, 62), rng.choice([4] * 8 + [5, 6, 12])
    end = LogEnd(
        any_number(rng, 64),
        any_number(rng, 64),
        _chains(rng, last_lsn, nodes),
        last_lsn + rng.choice([1, 9]),
        rng.choice([0, last_lsn, last_lsn, last_lsn]),
        _END.stamp,
        0,
        any_number(rng, 32),
        follows_other_groups=rng.random() < 0.1,
    )
    grant = CommitGrant(
        LogGrant(end, (), (), 0.0 if rng.random() < 0.05 else 60.0, rng.choice([0.0, 60.0])),
        windows,
        rng.choice([0, 2 * PAGE]),
        rng.choice([2, 15, 15, 15]),
        rng.choice([rng.randrange(9000), 2**17, 2**17]),
    )
    attributes = tuple(None if rng.random() < 0.1 else rng.randbytes(104) for _ in windows)
    links = tuple(Link.any(rng, fault_rate / 2) for _ in range(nodes))
    return Case(grant, _requests(rng, windows, fault_rate), attributes, links, seed, fault_rate)


class _Machine:
    """The device, the four nodes, and Python's part of a run."""

    def __init__(self, stack: ExitStack, case: Case) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.received: list[list[bytes]] = [[] for _ in case.links]
        self.answers: list[bytes] = []
        self.buffer = bytearray(case.requests[0].ljust(5 * PAGE, b"\xee"))
        self.device = Wire(stack, Link(), print)
        self.nodes = [Wire(stack, link, partial(self._on_call, at)) for at, link in enumerate(case.links)]
        self.deferred = Wire(stack, Link(), print)
        self.deferred.feed(b"a reply that must not stop the run")
        self.loop = EventLoop(stack, [*self.nodes, self.device, self.deferred])
        self._case = case
        self._rng = random.Random(case.seed)
        for request in case.requests[1:]:
            self.device.feed(request)
        self.device.far.shutdown(socket.SHUT_WR)

    def _on_call(self, *what: Any) -> None:
        """Record each call with the number of replies that the kernel has received before it."""
        self.answers += self.device.sent()
        self.calls.append((*what, len(self.answers)))

    def serve_other(self) -> int:
        rng = self._rng
        self._on_call("other", bytes(self.buffer[: protocol.HEADER_BYTES]))
        for node, received in zip(self.nodes, self.received, strict=True):
            received += (new := node.sent())
            if rng.random() < self._case.fault_rate:
                reply = AppendReply(beat=any_number(rng, 64), lacks_room=rng.random() < 0.2)
                node.feed(packet(reply.SerializeToString()))
            if new and (log := read_log(new[-1][HEAD.size :])):
                node.feed(b"".join(self._acknowledgement(head.group, head.last_lsn) for head, _ in log[0]))
            elif rng.random() < self._case.fault_rate:
                chain = rng.choice(self._case.grant.log.end.chains)
                node.feed(self._acknowledgement(chain.group, chain.last_lsn))
        fault = rng.choice(["work", "raise", *Outcome]) if rng.random() < self._case.fault_rate else None
        if fault == "raise":
            raise LookupError
        if fault == "work":
            self.loop.add_work()
        return fault if isinstance(fault, Outcome) else Outcome.DONE

    def _acknowledgement(self, group: int, scl: int) -> bytes:
        rng = self._rng
        usual = encode_ack(group, scl)
        if rng.random() >= 2 * self._case.fault_rate:
            return packet(usual)
        older, padded = encode_ack(group, scl - 1), varint(scl, padding=1)
        others = [older, encode_ack(group, scl + 1), encode_ack(group ^ 1, scl), usual + b"\x18\x01"]
        others.append(encode_ack(group, 0)[:-2] + bytes([len(padded)]) + padded)
        both = [packet(older) + packet(usual), packet(usual) + packet(older)]
        return rng.choice([b"", *both, *map(packet, others), *(odd_packet(rng, usual) for _ in range(4))])


def _in_c(case: Case, machine: _Machine) -> Any:
    run = CommitRun(
        case.grant,
        list(case.attributes),
        [node.channel for node in machine.nodes],
        machine.loop.state,
        machine.device.channel.fd,
        machine.buffer,
        len(case.requests[0]),
        machine.serve_other,
        TableCalls(),
        [machine.deferred.channel],
    )
    return run_commits(run)


def _observe(case: Case) -> dict[str, Any]:
    with ExitStack() as stack:
        machine = _Machine(stack, case)
        try:
            log, *rest = _in_c(case, machine)
            log = LogReport(*log)
            seen = dict(zip(("windows", "waiting_sync", "unserved", "leftovers"), rest, strict=True))
            seen["log"] = log._replace(commit_times=len(log.commit_times), waited_s=0)
        except (LookupError, TypeError) as error:
            seen = {"error": type(error)}
        assert machine.loop.hears_all()
        return seen | {
            "calls": machine.calls,
            "answers": machine.answers + machine.device.sent(),
            "sent": [
                before + node.sent() for before, node in zip(machine.received, machine.nodes, strict=True)
            ],
            "waiting": [drain(wire.near) for wire in (machine.device, *machine.nodes)],
        }


def _records(chain: ChainReport) -> list[RedoRecord]:
    (_, durable), (_, in_flight), _ = chain
    return [record for _, frame in split_frames(durable + in_flight) for record in frame_records(frame)]


def _stored(grant: CommitGrant, log: LogReport) -> dict[int, tuple[int, bytes]]:
    """Return the pages that storage computes from the frames, each with its LSN."""
    known = {each.page: (each.lsn, each.committed) for window in grant.windows for each in window.known}
    pages, records = {}, sorted(record for chain in log.chains for record in _records(chain))
    assert [record.lsn for record in records] == list(range(grant.log.end.next_lsn, log.last_lsn + 1))
    assert sum(record.is_cpl for record in records) == len(log.commit_sizes)
    assert not records or records[-1].is_cpl
    for chain, report in zip(grant.log.end.chains, log.chains, strict=True):
        last_lsn = chain.last_lsn
        for record in _records(report):
            page = record.page_number + chain.page_base
            assert chain == [each for each in grant.log.end.chains if each.first_page <= page][-1]
            lsn, before = (known | pages).get(page, (0, None))
            assert (record.group_prev_lsn, record.page_prev_lsn) == (last_lsn, lsn)
            assert lsn or record.flags & FLAG_WHOLE_PAGE
            before = b"" if record.flags & FLAG_WHOLE_PAGE else before
            after = apply_records(record.page_number, before, encode_record(record))
            assert after != ZERO_PAGE or only_page(encode_record(record)) == PACKED_ZEROS
            pages[page], last_lsn = (record.lsn, after), record.lsn
    return pages


@pytest.mark.timeout(600)
@pytest.mark.seeds(1)
def test_storage_computes_the_reported_pages(seed: int) -> None:
    cases = 800
    met = Counter[str]()
    for number in range(seed * cases, (seed + 1) * cases):
        case = _case(number)
        seen = _observe(case)
        met["failed"] += "error" in seen
        if log := seen.get("log"):
            assert _stored(case.grant, log) == {page: (lsn, data) for page, lsn, data in log.pages}, (
                f"case {number}"
            )
            met.update(
                several_commits=log.commit_times > 1,
                several_groups=sum(bool(durable) for (_, durable), _, _ in log.chains) > 1,
                new_size=any(page in _LOGS for page, _, _ in log.pages),
                read=any(len(answer) > PAGE for answer in seen["answers"]),
                waiting_sync=bool(seen["waiting_sync"]),
                heartbeats=any(log.beats),
                unserved=bool(seen["unserved"]),
                unread=any(unread for unread, _ in seen["leftovers"]),
                unsent=any(unsent for _, unsent in seen["leftovers"]),
            )
    assert min(met.values()) >= cases // 200, met


def _one_commit(before: bytes | None, after: bytes, end: LogEnd = _END) -> Case:
    known = [] if before is None else [KnownPage(700, 900, before, None)]
    grant = CommitGrant(
        LogGrant(end, (), (), 60.0, 0.0), [Window(7, 0, [700], known, PAGE, PAGE, None)], 0, 15, 2**17
    )
    return Case(grant, [_write(2, 7, 0, after), _sync(3, 7), _NODES_ANSWER])


_PLACES: Final = st.integers(0, 40) | st.integers(PAGE - 40, PAGE) | st.integers(0, PAGE)
_EDITS: Final = st.lists(st.tuples(_PLACES, _PLACES, st.sampled_from([ZERO_PAGE, _NOISE[PAGE:]])), max_size=3)


def _edited(page: bytes, edits: list[tuple[int, int, bytes]]) -> bytes:
    for one, other, source in edits:
        start, end = sorted((one, other))
        page = page[:start] + source[start:end] + page[end:]
    return page


@settings(max_examples=200, deadline=None)
@given(_EDITS, _EDITS, st.booleans())
@example([], [(0, PAGE, ZERO_PAGE)], True)
@example([(0, 2000, ZERO_PAGE)], [(0, PAGE, ZERO_PAGE)], True)
@example([], [(0, PAGE, ZERO_PAGE)], False)
def test_storage_decodes_the_written_page(first: list[Any], second: list[Any], is_known: bool) -> None:
    before = _edited(_NOISE[:PAGE], first)
    after = _edited(before, second)
    case = _one_commit(before if is_known else None, after)
    seen = _observe(case)
    assert _stored(case.grant, seen["log"]) == ({} if is_known and before == after else {700: (1001, after)})


def test_a_record_names_a_high_page_by_its_place_in_the_group() -> None:
    base = 2**35 - 2**20
    ino, page = base + 2, base + 700
    known = [KnownPage(page, 900, ZERO_PAGE, None), KnownPage(ino, 900, ZERO_PAGE, None)]
    log = LogGrant(_END._replace(chains=[_CHAIN._replace(page_base=base)]), (), (), 60.0, 0.0)
    grant = CommitGrant(log, [Window(ino, 0, [page, page + 1], known, 0, 0, ZERO_PAGE)], 0, 15, 2**17)
    content = _NOISE[:PAGE]
    case = Case(grant, [_write(2, ino, 0, content), _sync(3, ino), _NODES_ANSWER])
    seen = _observe(case)
    assert [record.page_number for record in _records(seen["log"].chains[0])] == [700, 2]
    assert {each[0] for each in seen["log"].pages} == {page, ino}
    assert _stored(grant, seen["log"])[page] == (1001, content)


@pytest.mark.parametrize("silent", [None, *range(4)])
def test_a_sync_is_answered_only_after_all_four_nodes(silent: int | None) -> None:
    links = tuple(Link(True, fault="ends" * (index == silent)) for index in range(4))
    seen = _observe(_one_commit(None, ZERO_PAGE)._replace(links=links))
    assert (protocol.answer_header(3, 0) in seen["answers"]) == (silent is None)


@pytest.mark.parametrize("silent", [None, *range(6)])
def test_a_commit_in_two_groups_waits_for_the_nodes_of_both(silent: int | None) -> None:
    case = _one_commit(
        None,
        ZERO_PAGE,
        _END._replace(chains=[_CHAIN, Chain(1, 990, 0b111111, 0b111100, 700, 0, _A_VOTE_EACH)]),
    )
    grant = case.grant._replace(windows=[Window(7, 0, [700], [], 0, 0, ZERO_PAGE)])
    links = tuple(Link(True, fault="ends" * (index == silent)) for index in range(6))
    seen = _observe(case._replace(grant=grant, links=links))
    assert (protocol.answer_header(3, 0) in seen["answers"]) == (silent is None)


@pytest.mark.parametrize(
    ("votes", "enough", "too_few"),
    [
        (0x1111, 0b1111, 0b111),
        (0x0222, 0b101, 0b1),
        (0x1122, 0b1110, 0b1010),
        (0x0042, 0b10, 0b1),
        (0x6, 0b1, 0),
    ],
)
def test_a_quorum_needs_four_votes(votes: int, enough: int, too_few: int) -> None:
    def commit(quorum: int) -> list[bytes]:
        chain = _CHAIN._replace(votes=votes, quorum=quorum)
        return _observe(_one_commit(None, ZERO_PAGE, _END._replace(chains=[chain])))["answers"]

    assert protocol.answer_header(3, 0) in commit(enough)
    with pytest.raises(ValueError, match="expected a write quorum"):
        commit(too_few)


@pytest.mark.parametrize("quorums", [[], [0b111], [0b11110], [0b1111] * 4])
def test_invalid_chains_are_refused(quorums: list[int]) -> None:
    end = _END._replace(chains=[_CHAIN._replace(quorum=each) for each in quorums])
    with pytest.raises(ValueError, match="expected"):
        _observe(_one_commit(None, ZERO_PAGE, end))


def test_only_the_nodes_with_a_compressor_get_compressed_log() -> None:
    case = _one_commit(None, _NOISE.hex().encode()[:PAGE])
    log = case.grant.log._replace(compressors=(None, compress_once, None, compress_once))
    seen = _observe(case._replace(grant=case.grant._replace(log=log), requests=case.requests[:2]))
    plain, *others = (messages_in(b"".join(each))[0] for each in seen["sent"])
    assert [each == plain for each in others] == [False, True, False]
    assert [expand(each) for each in others] == [plain] * 3


def test_a_commit_is_stamped_with_the_corrected_wall_clock() -> None:
    offset_us = 2**53
    before_us = time.time_ns() // 1000
    log = _observe(_one_commit(None, ZERO_PAGE, _END._replace(stamp=5, stamp_offset_us=offset_us)))["log"]
    assert _records(log.chains[0])[0].commit_stamp == (log.stamp, _END.size_pages)
    assert before_us - 1 <= log.stamp - offset_us <= time.time_ns() // 1000 + 1


@pytest.mark.parametrize(
    "changes",
    [
        {"pages": list(range(129))},
        {"offset": 1},
        {"committed_size": 0},
        {"inode": b"short"},
        {"known": [KnownPage(701, 0, None, None)]},
        {"known": [KnownPage(700, 900, None, None)]},
        {"known": [KnownPage(700, 900, ZERO_PAGE, b"short")]},
        {"known": [KnownPage(700, 900, ZERO_PAGE, None)] * 2},
    ],
)
def test_an_invalid_window_is_refused(changes: dict[str, Any]) -> None:
    case = _one_commit(None, ZERO_PAGE)
    grant = case.grant._replace(windows=[case.grant.windows[0]._replace(**changes)])
    with pytest.raises(ValueError, match=r"window|expected"):
        _observe(case._replace(grant=grant))


def test_no_memory_leaks() -> None:
    assert leaked_bytes(lambda seed: _observe(_case(seed)), range(100)) < 500


@pytest.mark.parametrize("has_changed", [False, True])
def test_behind_commits_in_flight_a_sync_is_answered_only_after_a_commit_of_the_run(has_changed):
    case = _one_commit(ZERO_PAGE, _NOISE[:PAGE] if has_changed else ZERO_PAGE, _END._replace(vdl=800))
    seen = _observe(case)
    assert (protocol.answer_header(3, 0) in seen["answers"]) == has_changed
    assert seen["log"].commit_times == has_changed


@pytest.mark.parametrize("has_changed", [False, True])
def test_behind_other_groups_a_commit_is_sent_and_its_sync_is_left_to_python(has_changed):
    end = _END._replace(follows_other_groups=True)
    seen = _observe(_one_commit(ZERO_PAGE, _NOISE[:PAGE] if has_changed else ZERO_PAGE, end))
    assert protocol.answer_header(3, 0) not in seen["answers"]
    assert not seen["log"].commit_times
    assert all(seen["sent"]) == bool(seen["waiting_sync"]) == has_changed
