"""A dense reply has exactly the pages of the ordinary one, or is refused."""

import random

import pytest
import zstandard

from native import Capability, core, has
from proto import storage_pb2 as pb
from runtime.rpc.storage_messages import pages_message
from tests.harness.page_contents import CONTENTS
from volume.limits import PAGE_SIZE_BYTES, READ_PAGES_MAX
from volume.packed_pages import PackedPages
from volume.page import checksum
from volume.page_block import block_of, pack_block

pytestmark = pytest.mark.skipif(not has(Capability.LZ4, Capability.ZSTD), reason="no C extensions")

_TWO = [4, 5]


def _ordinary(pages: list[int], kind: str = "text") -> tuple[bytes, tuple[bytes, bytes]]:
    """Return a reply with whole blocks, and what `unpack_reply` must make of it."""
    rng, firsts = random.Random(1), sorted(set(map(block_of, pages)))
    versions = {
        page: (rng.getrandbits(rng.choice([7, 64])) | 1, CONTENTS[kind](rng, PAGE_SIZE_BYTES))
        for first in firsts
        for page in range(first, first + 4)
    }
    blocks = [pack_block({page: versions[page] for page in range(first, first + 4)}) for first in firsts]
    reply = pages_message(300, PackedPages(blocks, list(map(checksum, blocks)), {}), pages)
    lsns = b"".join(versions[page][0].to_bytes(8, "little") for page in pages)
    return reply.SerializeToString(), (lsns, b"".join(versions[page][1] for page in pages))


@pytest.mark.parametrize("kind", CONTENTS)
@pytest.mark.parametrize("pages", [[1], _TWO, [1, 2, 3, 4], [3, 9, 70], list(range(2, READ_PAGES_MAX + 2))])
def test_a_dense_reply_has_the_same_pages_and_is_never_longer(pages: list[int], kind: str) -> None:
    ordinary, expected = _ordinary(pages, kind)
    dense = core.dense_reply(ordinary, pages)
    assert core.unpack_reply(dense, pages) == expected and core.reply_id(dense) == 300
    assert len(dense) <= min(len(ordinary), len(pages) * (PAGE_SIZE_BYTES + 10) + 64)
    if kind in ("text", "digits"):
        assert len(dense) < 0.6 * len(pages) * PAGE_SIZE_BYTES


def test_a_damaged_or_truncated_reply_yields_no_other_pages() -> None:
    ordinary, expected = _ordinary(_TWO)
    sound = core.dense_reply(ordinary, _TWO)
    field = pb.ReadPagesReply.FromString(sound).dense
    for at in range(len(field)):
        flipped = field[:at] + bytes([field[at] ^ 1 << at % 8]) + field[at + 1 :]
        for damaged, allowed in (flipped, (None, expected)), (field[:at], (None,)):
            reply = pb.ReadPagesReply(id=300, dense=damaged).SerializeToString()
            assert core.unpack_reply(reply, _TWO) in allowed
        assert core.unpack_reply(sound[:at], _TWO) is None
    assert core.unpack_reply(sound + b"\0", _TWO) is None


@pytest.mark.parametrize("pages", [[4], [4, 6], [4, 5, 6]])
def test_a_reply_for_other_pages_is_refused(pages: list[int]) -> None:
    assert core.unpack_reply(core.dense_reply(_ordinary(_TWO)[0], _TWO), pages) is None


@pytest.mark.parametrize("size", [2 * PAGE_SIZE_BYTES - 1, 2 * PAGE_SIZE_BYTES + 1, 1 << 24])
def test_a_frame_of_another_size_is_refused_and_stays_within_the_pages(size: int) -> None:
    frame = zstandard.ZstdCompressor(write_content_size=False).compress(b"x" * size)
    reply = pb.ReadPagesReply(id=1, dense=bytes(4) + b"\1\1" + frame).SerializeToString()
    memory = memoryview(bytearray(3 * PAGE_SIZE_BYTES))
    assert core.unpack_reply(reply, _TWO, memory[: 2 * PAGE_SIZE_BYTES]) is None
    assert not any(memory[2 * PAGE_SIZE_BYTES :])


def test_a_corrupt_page_gets_no_new_checksum() -> None:
    reply = pb.ReadPagesReply.FromString(_ordinary(_TWO)[0])
    reply.block[0] = reply.block[0][:-1] + bytes([reply.block[0][-1] ^ 1])
    assert core.dense_reply(corrupt := reply.SerializeToString(), _TWO) == corrupt


@pytest.mark.parametrize("pages", [[], [5, 4], [4, 4], [4, 99]])
def test_a_reply_stays_as_it_is_for_pages_that_c_cannot_unpack(pages: list[int]) -> None:
    assert core.dense_reply(ordinary := _ordinary(_TWO)[0], pages) == ordinary
