"""The C functions of the bulk write path return the same as their Python twins, or leave the work to them."""

import random
import struct
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from proto.storage_pb2 import AppendRequest
from runtime.rpc import log_messages
from storage_node.layers import delta_writing
from storage_node.layers.layer_map import LayerMap
from storage_node.log import bulk_file, native_log
from storage_node.segment.memory_table import MemoryTable
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GroupLog, cut, frame_of
from volume import frame
from volume.ids import WIDE_FIRST
from volume.page import ZERO_PAGE, extend_checksum
from volume_client.fingerprints import Fingerprints
from volume_client.page_cache import PageCache
from volume_client.writing import commit_framing, redo
from volume_client.writing.frames import Framer

pytestmark = pytest.mark.skipif(
    not (commit_framing.frame_pages and native_log.native), reason="no C extensions"
)

GROUP_PAGES = 1 << 20
GROUPS = (0, 1, WIDE_FIRST // GROUP_PAGES - 1, WIDE_FIRST // GROUP_PAGES, 1 << 14)


class Writer:
    """The state that framing reads and changes."""

    def __init__(self):
        self.cache = PageCache(1 << 18, 0, Fingerprints(1 << 15))
        self.redo = redo.Redo(self.cache, 0)
        self.framer = Framer(7, 3, GROUP_PAGES, 1 << 40)
        for group in GROUPS:
            self.framer.add_group(group, group)

    def commit(self, pages, time_s=5.0, encode=commit_framing.frame_commit):
        first = self.framer.next_lsn
        framed = encode(pages, self.redo, self.framer, time_s, 1 << 33, first - 1)
        if framed:
            self.cache.commit_all(framed.pages, first, pages, framed.pages)
            self.cache.vdl = framed.commit.lsn
            self.cache.trim()
        return framed, self.framer.next_lsn, self.redo.last_stamp


def _content(rng, before):
    at, size = rng.randrange(4096), rng.choice([1, 100, 2900, 3100, 4096])
    changed = (before[:at] + rng.randbytes(size) + before[at + size :])[:4096]
    return rng.choice([before, ZERO_PAGE, changed, changed, rng.randbytes(4096), rng.randbytes(64) * 64])


@pytest.mark.seeds(6)
def test_commits_become_the_same_frames(seed, monkeypatch):
    rng, native, twin = random.Random(seed), Writer(), Writer()
    monkeypatch.setattr(frame, "FRAME_BYTES_MAX", [100, 9000, frame.FRAME_BYTES_MAX][seed % 3])
    monkeypatch.setattr(redo, "_WHOLE_ONE_IN", 8)
    known = [group * GROUP_PAGES + place for group in GROUPS for place in (*range(1, 60), GROUP_PAGES)]
    for writer in native, twin:
        writer.cache.commit(known[0], (0, ZERO_PAGE))  # storage has no record of this page
    for _ in range(15):
        some = rng.sample(rng.choice([known, known[:60]]), rng.choice([0, 1, 1, 3, 60]))
        pages = {page: _content(rng, twin.cache.singles.get(page, (0, ZERO_PAGE))[1]) for page in some}
        time_s = rng.uniform(1, 9)
        with monkeypatch.context() as patch:
            patch.setattr(commit_framing, "frame_pages", None)
            expected = twin.commit(pages, time_s)
        assert native.commit(pages, time_s) == expected


def test_workers_pack_the_same_frames(monkeypatch):
    rng, early, late = random.Random(1), Writer(), Writer()
    monkeypatch.setattr(frame, "FRAME_BYTES_MAX", 30_000)
    known = [group * GROUP_PAGES + place for group in GROUPS for place in (*range(1, 40), GROUP_PAGES)]
    for writer in early, late:
        writer.cache.commit(known[0], (0, ZERO_PAGE))
    commits = [{known[0]: ZERO_PAGE}] * 2
    for _ in range(30):
        some = rng.sample(known, rng.choice([1, 150]))
        commits.append({page: _content(rng, commits[-1].get(page, ZERO_PAGE)) for page in some})
    numbered = [late.commit(pages, encode=commit_framing.number_commit) for pages in commits]
    assert all(list(each.grant.pages) == each.pages for each, *_ in numbered if each)
    with ThreadPoolExecutor(3) as pool:
        packed = pool.map(lambda each: (each[0] and each[0].pack(), *each[1:]), numbered)
        expected = list(map(early.commit, commits))  # meanwhile, this thread packs with the GIL
        assert list(packed) == expected
    assert late.redo.fingerprinted_pages


def test_a_commit_that_fills_a_frame_exactly_has_one_frame(monkeypatch):
    pages = dict.fromkeys(range(1, 4), ZERO_PAGE)
    (whole,) = Writer().commit(pages)[0].frames
    for less, count in (0, 1), (1, 2):
        monkeypatch.setattr(frame, "FRAME_BYTES_MAX", len(whole.data) - frame.HEADER_SIZE - less)
        assert len(Writer().commit(pages)[0].frames) == count


@pytest.mark.parametrize(
    ("page", "content"),
    [
        (2, ZERO_PAGE[1:]),
        (2, ZERO_PAGE + b"x"),
        (2, None),
        (0, ZERO_PAGE),
        (-1, ZERO_PAGE),
        (1 << 23, ZERO_PAGE),
    ],
    ids=["short", "long", "no bytes", "page 0", "negative", "unknown group"],
)
def test_a_wrong_commit_uses_no_lsn(page, content):
    writer = Writer()
    with pytest.raises((ValueError, TypeError, OverflowError, KeyError)):
        writer.commit({1: ZERO_PAGE, page: content})
    assert writer.commit({1: ZERO_PAGE}) == Writer().commit({1: ZERO_PAGE})


def _frames(rng):
    log = GroupLog()
    for _ in range(rng.randint(1, 50)):
        write = log.empty if rng.random() < 0.2 else log.write
        write(rng.choice([rng.randint(1, 60), rng.randint(1, 2**32 - 1)]), cpl=rng.random() < 0.3)
    return [frame_of(records) for records in cut(log.records, rng.choices(range(50), k=4))]


def _damaged(rng, data):
    at = rng.randrange(len(data))
    flipped = data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]
    return rng.choice([flipped, flipped, data[:at], data[:at] + rng.randbytes(9) + data[at:]])


@pytest.mark.seeds(6)
def test_a_message_gives_the_same_frames_or_none(seed):
    rng = random.Random(seed)
    frames = _frames(rng)
    message = log_messages.encode_log(7, 1, rng.getrandbits(rng.randrange(65)), frames)
    assert [data for _, data in native_log.read_log(message)[0]] == frames
    assert native_log.read_log(message) == log_messages.read_log(message)
    assert native_log.read_log(message + AppendRequest(beat=1).SerializeToString()) is None
    for _ in range(300):
        damaged = _damaged(rng, message)
        assert native_log.read_log(damaged) in (None, log_messages.read_log(damaged))


@pytest.mark.parametrize(("at", "value"), [(32, 1), (32, 9), (48, 0)])
def test_a_frame_with_a_valid_checksum_and_impossible_lsns_is_refused(at, value):
    data = bytearray(frame_of([GroupLog().write(1)]))
    struct.pack_into("<Q", data, at, value)
    struct.pack_into("<I", data, 68, frame.checksum(bytes(data[:68] + data[72:])))
    assert native_log.read_log(log_messages.encode_log(7, 1, 0, [bytes(data)])) is None


@pytest.mark.seeds(6)
def test_a_checksum_extends_over_a_frame(seed):
    rng = random.Random(seed)
    large = Writer().commit({page: rng.randbytes(4096) for page in range(1, 80)})[0].frames
    for data in [*_frames(rng), *(each.data for each in large)]:
        before = rng.choice([0, rng.getrandbits(32)])
        assert native_log.extend_over_frame(before, data) == extend_checksum(before, data)
        for size in 71, len(data) - 1:
            assert native_log.extend_over_frame(before, data[:size]) is None


def _delta_file(content, end):
    layers = LayerMap(SimDisk(random.Random(1)), "segment")
    run(layers.write_delta(content, 0, end, GroupLog().timeline))
    (info,) = layers.layers
    file = layers.reader(info.name).file
    return info, file.read(0, file.size)


def _take_all(records):
    while records and records.next_blobs(32, 5000):
        pass


@pytest.mark.seeds(6)
def test_frames_give_the_same_delta_layer_or_none(seed, monkeypatch):
    monkeypatch.setattr(delta_writing, "_BYTES_PER_STEP", [0, 500, 1 << 20][seed % 3])
    rng = random.Random(seed)
    frames = _frames(rng)
    memory, starts = MemoryTable(frames), [rng.choice([0, 16, rng.getrandbits(40)]) for _ in frames]
    end = memory.last_lsn
    assert _delta_file(native_log.sort_frames(frames), end) == _delta_file(memory.by_page, end)
    in_c, twin = native_log.sort_frames(frames, starts), bulk_file.index_frames(frames, starts)
    assert (in_c.used_bytes, _delta_file(in_c, end)) == (twin.used_bytes, _delta_file(twin, end))
    for _ in range(100):  # the sanitizers check this
        _take_all(native_log.sort_frames([*frames[1:], _damaged(rng, rng.choice(frames))], starts))


def test_sorted_records_do_not_depend_on_the_list_of_frames():
    frames, memory = _frames(random.Random(1)), MemoryTable(_frames(random.Random(1)))
    records = native_log.sort_frames(frames)
    frames.clear()
    frames += _frames(random.Random(2))
    assert _delta_file(records, memory.last_lsn) == _delta_file(memory.by_page, memory.last_lsn)


def test_a_long_chain_is_left_to_python(monkeypatch):
    monkeypatch.setattr(delta_writing, "_LONG_CHAIN", 3)
    log = GroupLog()
    frames = [frame_of([log.write(1)]) for _ in range(3)]
    assert native_log.sort_frames(frames[:2]) and native_log.sort_frames(frames) is None


def test_nothing_leaks():
    frames = _frames(random.Random(1))
    message = log_messages.encode_log(7, 1, 0, frames)

    def use():
        for _ in range(100):
            native_log.read_log(message), native_log.read_log(message[:-1] + b"?")
            _take_all(native_log.sort_frames(frames, [0, *len(frames) * [16]]))
            native_log.sort_frames(frames), native_log.sort_frames([*frames, b"short"])
            Writer().commit({1: bytes(4096), 1000: bytes(4096)})
            with suppress(KeyError):
                Writer().commit({1: bytes(4096), 1 << 23: bytes(4096)})
        return tracemalloc.get_traced_memory()[0]

    tracemalloc.start()
    try:
        before = use()
        assert use() - before < 2000
    finally:
        tracemalloc.stop()
