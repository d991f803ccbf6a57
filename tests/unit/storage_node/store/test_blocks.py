"""Blocks of pages in image layers and in replies."""

import asyncio

import pytest

from proto import storage_pb2 as pb
from runtime.rpc.storage_messages import pages_message, pages_of
from storage_node.compaction import constants
from storage_node.layers.layer_file import BLOCKS_FORMAT
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME
from tests.unit.storage_node.served_node import ServedNode, Writer
from volume.errors import CorruptPage
from volume.ids import Lsn, PageNumber
from volume.packed_pages import PackedPages
from volume.page import checksum
from volume.page_block import pack_block

_ASKED = [PageNumber(page) for page in (6, 2, 3, 2, 4, 9, 40)]
_TWO = PageNumber(2)
_BLOCK = pack_block({_TWO: (Lsn(7), b"page" * 1024)})


async def _compacted() -> ServedNode:
    """A node with an image, and a record of page 3 above it."""
    wired = ServedNode()
    await wired.start()
    writer = Writer(wired)
    for _ in range(constants.DELTAS_MAX):
        await writer.tell(pages=(1, 2, 3, 5, 6, 9))
        await writer.hear()
        await wired.segment.flush()
    wired.segment.on_peer_status(wired.log.lsn)
    await asyncio.sleep(60)  # simulated: compaction waits for more deltas
    await wired.node.compactor.compact(wired.segment)
    await writer.tell(pages=(3,))
    await writer.hear()
    writer.close()
    return wired


async def _answer(wired: ServedNode) -> pb.ReadPagesReply:
    stream = wired.client.open_stream("n:1", "/sixfold.storage.Storage/ReadPages")
    request = pb.ReadPagesRequest(
        volume=VOLUME, group=GROUP, read_lsn=wired.log.lsn, page=_ASKED, takes_blocks=True
    )
    await stream.send(request.SerializeToString())
    reply = pb.ReadPagesReply.FromString(await stream.receive() or b"")
    stream.cancel()
    return reply


def test_images_and_replies_have_blocks() -> None:
    async def main() -> None:
        wired = await _compacted()
        image = wired.segment.layers.layers[0]
        reader = wired.segment.layers.reader(image.name)
        assert (image.kind, reader.format, image.page_count) == ("image", BLOCKS_FORMAT, 6)
        assert [list(reader.page_list(number)) for number in (0, 1)] == [[1, 2, 3, 5, 6, 9], []]
        reply = await _answer(wired)
        assert len(reply.block) == 3
        assert pages_of(reply, _ASKED).unpack(_ASKED) == [
            wired.log.page_at(page, wired.log.lsn) for page in _ASKED
        ]

    run(main())


def test_the_reader_notices_any_corrupt_byte_of_a_block() -> None:
    for at in range(len(_BLOCK)):
        damaged = _BLOCK[:at] + bytes([_BLOCK[at] ^ 1]) + _BLOCK[at + 1 :]
        reply = pages_message(1, PackedPages([damaged], [checksum(_BLOCK)], {}), [_TWO])
        with pytest.raises(CorruptPage):
            pages_of(reply, [_TWO]).unpack([_TWO])


def test_a_block_that_is_cut_off_is_refused_even_with_its_checksum() -> None:
    for size in range(len(_BLOCK)):
        with pytest.raises(CorruptPage):
            PackedPages([_BLOCK[:size]], [checksum(_BLOCK[:size])], {}).unpack([_TWO])


def test_a_page_that_the_answer_lacks_is_not_taken_for_empty() -> None:
    with pytest.raises(CorruptPage, match="page 3: no block has it"):
        PackedPages([_BLOCK], [checksum(_BLOCK)], {}).unpack([PageNumber(3)])
