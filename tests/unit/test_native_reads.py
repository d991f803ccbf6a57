"""The C functions of the read path return the same as their Python twins, or leave the read to them."""

import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from types import SimpleNamespace

import pytest
from google.protobuf.message import DecodeError

from proto import storage_pb2 as pb
from runtime.rpc.storage_messages import pages_message, pages_of
from storage_node.compaction import image_writing
from storage_node.compaction.planning import Plan
from storage_node.layers import delta_writing, layer_file, native_search
from storage_node.layers.layer_file import BLOCKS_FORMAT, KIND_IMAGE, PAGES_FORMAT, LayerReader
from storage_node.layers.layer_map import LayerMap
from storage_node.segment.page_changes import changes_up_to
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.images import image_of
from tests.unit.storage_node.log_model import GroupLog
from volume import page_parts
from volume.errors import CorruptPage, VolumeError
from volume.limits import PAGE_SIZE_BYTES
from volume.page import pack_page
from volume.page_block import block_of, pack_block
from volume.redo_record import encode_record
from volume_client import native_pages
from volume_client.local.index import hash_pages
from volume_client.local.page_writes import write_buffered
from volume_client.native_pages import native
from volume_client.versions import Versions

pytestmark = pytest.mark.skipif(not (native and native_search.find_pages), reason="no C extensions")

PAGES = [*range(1, 15), *range(40, 46), 90]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    small = {"_BLOCK_BYTES": 136, "_ENTRIES_MAX": 4, "_HOLE_PAGES": 4, "_GAP_BYTES": 100, "_READ_BYTES": 500}
    for name, value in small.items():
        monkeypatch.setattr(layer_file, name, value)
    monkeypatch.setattr(delta_writing, "_LONG_CHAIN", 3)
    monkeypatch.setattr(page_parts, "_RECORDS_BYTES_MAX", 500)


class Segment:
    """A segment with random log in memory, in deltas and in images of both formats, with annulled ranges."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.log = GroupLog()
        self.layers = LayerMap(SimDisk(self.rng), "segment")
        self.memory: dict[int, list[bytes]] = {}
        self.left_to_twin = 0
        run(self._fill())

    async def _fill(self) -> None:
        flushed = imaged = 0
        for _ in range(8):
            self._write()
            await self.layers.write_delta(self.memory, flushed, self.log.lsn, self.log.timeline)
            flushed = self.log.lsn
            if (choice := self.rng.random()) < 0.3:
                await self._write_image(imaged)
                imaged = flushed
            elif choice < 0.5:
                self.log.truncate(flushed - self.rng.randint(1, 4))
                flushed = self.log.end
            last_flushed, self.memory = self.memory, {}
        if self.log.end == self.log.lsn and self.rng.random() < 0.5:
            self.memory = last_flushed  # records can be in memory and in a layer that a peer has sent
        self._write()

    def _write(self) -> None:
        for page in self.rng.choices(PAGES, k=self.rng.randint(6, 20)):
            write = self.log.empty if self.rng.random() < 0.15 else self.log.write
            self.memory.setdefault(page, []).append(encode_record(write(page, cpl=self.rng.random() < 0.5)))

    async def _write_image(self, after: int) -> None:
        format, lsn = self.rng.choice([BLOCKS_FORMAT, BLOCKS_FORMAT, PAGES_FORMAT]), self.log.lsn
        changed = {page: found for page in PAGES if (found := self.log.page_at(page, lsn))[0] > after}
        with self.layers.folder.new_layer(KIND_IMAGE, after, lsn, format) as writer:
            for _, pages in groupby(changed, block_of):
                block = {page: changed[page] for page in pages}
                if format == BLOCKS_FORMAT:
                    writer.add_block(pack_block(block))
                    continue
                for page, (page_lsn, content) in block.items():
                    writer.add(page, page_lsn, pack_page(content))
            writer.finish()
            await self.layers.add(writer)

    def readers_at(self, lsn: int) -> list[LayerReader]:
        return [self.layers.reader(info.name) for info in self.layers.seen_at(lsn, self.log.timeline)]

    def reads(self, count: int) -> Iterator["Read"]:
        for _ in range(count):
            first = self.rng.choice(PAGES)
            neighbours = list(range(first, first + self.rng.choice([1, 2, 9, 50])))
            scattered = sorted(self.rng.sample(range(1, 47), 12))
            lsn = self.rng.choice([self.log.lsn, self.rng.choice(self.log.chain).lsn])
            yield Read(self, self.rng.choice([neighbours, scattered]), lsn)


@dataclass
class Read:
    """One read request, which can run in C, in the twin, or on the model."""

    segment: Segment
    pages: list[int]
    lsn: int

    def expected(self) -> list[tuple[int, bytes]]:
        return [self.segment.log.page_at(page, self.lsn) for page in self.pages]

    def _newer(self, pages: list[int]) -> dict:
        return {
            page: it for page in pages if (it := changes_up_to(self.segment.memory.get(page, []), self.lsn))
        }

    def _search(self, pages: list[int]):
        return self.segment.layers.search(pages, self.lsn, self.segment.log.timeline, self._newer(pages))

    def _singly(self, pages: list[int]) -> dict:
        self.segment.left_to_twin += len(pages)
        return self._search(pages).packed_singly(pages).singles

    def by_twin(self) -> bytes:
        return pages_message(7, self._search(self.pages).packed(), self.pages).SerializeToString()

    def natively(self, change: Callable[[LayerReader], object] | None = None) -> bytes | None:
        known = self._search(self.pages[3:4]).packed_singly(self.pages[3:4]).singles if self.lsn % 2 else {}
        in_memory = known, self._newer([page for page in self.pages if page not in known])
        timeline = self.segment.log.timeline
        if change:
            layers = [change(reader).search_handle for reader in self.segment.readers_at(self.lsn)]
        else:
            layers = self.segment.layers.search_handles(self.lsn, timeline)
        return native_search.search_natively(
            7, self.pages, in_memory, layers, self.lsn, timeline, self._singly
        )


def unpacked_by_twin(reply: bytes, pages: list[int]) -> list[tuple[int, bytes]] | None:
    with suppress(VolumeError, DecodeError):
        return pages_of(pb.ReadPagesReply.FromString(reply), pages).unpack(pages)
    return None


def unpacked_natively(reply: bytes, pages: list[int]) -> list[tuple[int, bytes]] | None:
    used_before = memoryview(bytearray(b"x" * PAGE_SIZE_BYTES * len(pages))) if len(reply) % 2 else None
    found = native.unpack_reply(reply, pages, used_before)
    return found and list(Versions(memoryview(found[0]).cast("Q"), found[1]))


def flipped(data: bytes, rng: random.Random) -> bytes:
    at = rng.randrange(len(data))
    return data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]


def damaged(data: bytes, rng: random.Random) -> bytes:
    at, size = rng.randrange(len(data)), rng.randint(1, 8)
    replaced = data[:at] + rng.choice([b"\xff" * size, bytes(size), b""]) + data[at + size :]
    return rng.choice([flipped(data, rng), flipped(data, rng), replaced, data[:at]])


@pytest.mark.seeds(8)
def test_both_searches_and_both_unpackers_give_the_pages_of_the_log(seed: int) -> None:
    segment, asked = Segment(seed), 0
    for read in segment.reads(25):
        asked += len(read.pages)
        expected = read.expected()
        for reply in read.natively(), read.by_twin():
            assert native.reply_id(reply) == 7
            assert unpacked_natively(reply, read.pages) == unpacked_by_twin(reply, read.pages) == expected
    assert segment.left_to_twin < asked / 3


@pytest.mark.parametrize("in_memory_from", [1, 4])
@pytest.mark.parametrize("only_in_memory", [0, 2])
def test_a_long_chain_may_be_in_memory_and_in_a_layer(in_memory_from: int, only_in_memory: int) -> None:
    """The layer has the chain's last record as a whole page, so the search stops there and finds no older state."""
    segment, page = Segment(1), 100
    log, flushed = segment.log, segment.layers.complete_lsn
    records = [encode_record(log.write(page, cpl=True)) for _ in range(5)]
    run(segment.layers.write_delta({page: records}, flushed, log.lsn, log.timeline))
    records += [encode_record(log.write(page, cpl=True)) for _ in range(only_in_memory)]
    segment.memory = {page: records[in_memory_from:]}
    read = Read(segment, [page], log.lsn)
    for reply in read.natively(), read.by_twin():
        assert unpacked_by_twin(reply, [page]) == read.expected()


@pytest.mark.seeds(8)
def test_a_corrupt_reply_is_refused_or_unpacked_as_by_the_twin(seed: int) -> None:
    segment = Segment(seed)
    for read in segment.reads(10):
        reply = read.by_twin()
        for _ in range(60):
            message = damaged(reply, segment.rng)
            native.reply_id(message)
            if (found := unpacked_natively(message, read.pages)) is not None:
                assert found == unpacked_by_twin(message, read.pages)
        assert native.unpack_reply(reply, [*read.pages, read.pages[-1]]) is None


def _with_handle(reader: LayerReader, **changed: object) -> SimpleNamespace:
    return SimpleNamespace(search_handle=reader.search_handle._replace(**changed))


@pytest.mark.seeds(8)
def test_a_flipped_bit_in_a_layer_never_reaches_the_reply(seed: int) -> None:
    segment, refused = Segment(seed), 0

    def flipping(reader: LayerReader) -> SimpleNamespace:
        return _with_handle(reader, read=lambda at, size: flipped(reader.file.read(at, size), segment.rng))

    for read in segment.reads(30):
        reply = read.natively(flipping)
        refused += reply is None
        assert reply in (None, read.natively())
    assert refused


@pytest.mark.seeds(8)
def test_the_search_survives_an_invalid_index(seed: int) -> None:
    """The index has checksums, so only a bug could write such an index. The sanitizers check this test."""
    segment = Segment(seed)

    def confused(reader: LayerReader) -> SimpleNamespace:
        _, _, sparse, index_block, *_ = reader.search_handle
        changes = [
            {"sparse": damaged(sparse, segment.rng)},
            {"index_block": lambda number: damaged(index_block(number), segment.rng)},
            {"blobs": segment.rng.randint(1, 3)},
        ]
        return _with_handle(reader, note_hole=lambda first, after: None, **segment.rng.choice(changes))

    for read in segment.reads(60):
        with suppress(CorruptPage):
            if reply := read.natively(confused):
                native.unpack_reply(reply, read.pages)


def _image_bytes(segment: Segment, wanted: Plan) -> tuple[bytes, int, int]:
    with image_of(segment.layers, wanted, segment.log.timeline) as writer:
        return writer.file.read(0, writer.file.size), writer.pages, writer.emptied


@pytest.mark.parametrize("portion", [8, 256])
@pytest.mark.seeds(8)
def test_both_ways_of_packing_an_image_give_the_same_file(
    seed: int, portion: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(image_writing, "READ_PAGES_MAX", portion)
    segment, pack, results = Segment(seed), native_search.pack_blocks, []
    seen = tuple(segment.layers.seen_at(segment.log.lsn, segment.log.timeline))
    end = max(info.lsn_to for info in seen) + 1000
    plans = [Plan("images", seen[:count], start, end) for count in (1, len(seen)) for start in (0, 1)]
    if images := tuple(info for info in seen if info.kind == "image"):
        plans.append(Plan("merge", images, 0, end))
    for wanted in plans:
        monkeypatch.setattr(
            native_search, "pack_blocks", lambda *given: results.append(pack(*given)) or results[-1]
        )
        in_c = _image_bytes(segment, wanted)
        monkeypatch.setattr(native_search, "pack_blocks", None)
        assert in_c == _image_bytes(segment, wanted)
    assert results and None not in results


@pytest.mark.seeds(8)
def test_a_flipped_bit_in_a_layer_never_reaches_an_image(seed: int) -> None:
    segment = Segment(seed)

    def flipping(reader: LayerReader) -> SimpleNamespace:
        return _with_handle(reader, read=lambda at, size: flipped(reader.file.read(at, size), segment.rng))

    def packed(read: Read, change: Callable[[LayerReader], object]) -> object:
        layers = [change(reader).search_handle for reader in segment.readers_at(read.lsn)]
        timeline = segment.log.timeline
        return native_search.pack_natively(
            (32, False, False), read.pages, layers, read.lsn, timeline, read._singly
        )

    results = [(packed(read, flipping), packed(read, lambda reader: reader)) for read in segment.reads(30)]
    assert all(found in (None, sound) for found, sound in results)
    assert any(found is None for found, _ in results)


def test_the_handles_follow_the_lsn_and_new_layers() -> None:
    segment = Segment(1)
    log, layers = segment.log, segment.layers
    for _ in range(2):
        for lsn in (log.chain[0].lsn, log.lsn, log.lsn):
            expected = [reader.search_handle for reader in segment.readers_at(lsn)]
            assert [
                each._replace(filters=None) for each in layers.search_handles(lsn, log.timeline)
            ] == expected
        record = encode_record(log.write(100, cpl=True))
        run(layers.write_delta({100: [record]}, layers.complete_lsn, log.lsn, log.timeline))


def test_a_layer_of_an_unknown_format_is_left_to_the_twin() -> None:
    segment = Segment(1)
    for reader in segment.readers_at(segment.log.lsn):
        reader.format = 99
    assert Read(segment, PAGES, segment.log.lsn - segment.log.lsn % 2).natively() is None


@pytest.mark.parametrize("size", [0, 1, 4095, 4096, 4097, 5 * 4096])
def test_both_hashes_of_pages_are_the_same(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    data = random.Random(size).randbytes(size)
    monkeypatch.setattr(native_pages, "native", None)
    assert native.hash_pages(memoryview(data)) == hash_pages(data)


@pytest.mark.parametrize("is_native", [False, True])
def test_both_ways_of_writing_pieces_give_the_same_file(
    is_native: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(native_pages, "native", native if is_native else None)
    with (tmp_path / "pages").open("wb") as file:
        write_buffered(file.fileno(), [])
        write_buffered(file.fileno(), [(5, b"abc"), (0, b""), (1, b"de"), (6, b"f")])
        with pytest.raises(TypeError):
            write_buffered(file.fileno(), [(0, "text")])
        with pytest.raises(OSError, match="Invalid argument"):
            write_buffered(file.fileno(), [(-1, b"g")])
    assert (tmp_path / "pages").read_bytes() == b"\0de\0\0afc"


def test_a_bloom_filter_saves_the_index_block_of_a_delta_without_the_page():
    log, layers = GroupLog(), LayerMap(SimDisk(random.Random(1)), "segment")
    records = {page: [encode_record(log.write(page))] for page in (1, 3)}
    run(layers.write_delta(records, 0, log.lsn, log.timeline))
    segment, loads = SimpleNamespace(log=log, layers=layers, memory={}), []
    for page in (2, 2, 3):
        layer_file._searched_block.cache_clear()
        read = Read(segment, [page], log.lsn)
        assert unpacked_by_twin(read.natively(), [page]) == read.expected()
        loads.append(layer_file._searched_block.cache_info().misses)
    assert loads == [1, 0, 1]
