"""A segment in real files, with operations that change it at random, and the model of its log."""

import os
import random
from contextlib import closing, suppress
from pathlib import Path

from native import core
from proto import storage_pb2 as pb
from runtime.clock import RealClock
from runtime.encryption.ciphers import Key
from runtime.files.disk import RealDisk
from runtime.rpc.storage_messages import pages_of
from storage_node.compaction.planning import Plan
from storage_node.encryption import disk_for
from storage_node.layers.compressed_file import CompressedWriter, chunks_of, read_chunks
from storage_node.layers.layer_file import BLOCKS_FORMAT, PAGES_FORMAT
from storage_node.node import StorageNode
from storage_node.store import layer_changes
from tests.unit.storage_node.images import image_of
from tests.unit.storage_node.log_model import GROUP, VOLUME, GroupLog, framed
from tests.unit.storage_node.single_node import MEMBERSHIP, NoTransport
from volume.ids import SegmentId
from volume.limits import PAGE_SIZE_BYTES

PAGES = [*range(1, 15), *range(40, 46), 90]


class RandomSegment:
    """The only segment of a node that runs no background tasks."""

    def __init__(self, folder: Path, seed: int, *, is_encrypted: bool) -> None:
        self.folder, self.rng, self.log = folder, random.Random(seed), GroupLog()
        disk = disk_for(RealDisk(folder), Key.random() if is_encrypted else None)
        self.node = StorageNode("n", "az1", disk, NoTransport(), RealClock(), self.rng)
        self._imaged = 0

    async def __aenter__(self) -> "RandomSegment":
        await self.node.open()
        await self.node.create_segment(VOLUME, SegmentId(GROUP, 0), MEMBERSHIP)
        self.store = self.node.host.segment(VOLUME, GROUP)
        await self.store.install(self.log.timeline, 0)
        await self.flush()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.node.stop()

    def append(self, records: list) -> None:
        self.store.offer(*framed(records, self.log.timeline.epoch))
        self.store.on_synced(self.log.end)

    async def write(self) -> None:
        for _ in range(2):
            pages = self.rng.choices(PAGES, k=self.rng.randint(3, 8))
            self.append(
                [(self.log.empty if self.rng.random() < 0.15 else self.log.write)(page) for page in pages]
            )

    async def flush(self) -> None:
        await self.write()
        await self.store.flush()

    async def truncate(self) -> None:
        """Annul the last records, in memory or in a delta."""
        await self.rng.choice([self.write, self.flush])()
        self.log.truncate(self.log.lsn - self.rng.randint(1, 4))
        await self.store.install(self.log.timeline, 0)

    async def compact(self) -> tuple:
        """Make an image of the deltas that have none, and return them."""
        await self.flush()
        inputs = tuple(info for info in self.store.layers.layers if info.lsn_to > self._imaged)
        plan, format = (
            Plan("images", inputs, self._imaged, self.log.lsn),
            self.rng.choice([BLOCKS_FORMAT, BLOCKS_FORMAT, PAGES_FORMAT]),
        )
        with image_of(self.store.layers, plan, self.log.timeline, format) as image:
            await layer_changes.finish(self.store, plan, image)
        self._imaged = self.log.lsn
        return inputs

    async def collect(self) -> None:
        """Replace the newest deltas with an image, and give up all history."""
        await layer_changes.finish(self.store, Plan("drop", await self.compact(), 0, self.log.lsn), None)

    async def compress(self) -> None:
        info, disk = self.rng.choice(self.store.layers.layers), self.store.disk
        original = self.store.layers.reader(info.name).content
        with closing(disk.open("compressed", create=True)) as file:
            writer = CompressedWriter(file)
            for number, chunk in read_chunks(original, chunks_of(0, original.size)).items():
                writer.add(chunk, is_cold=not number or self.rng.random() < 0.6)
            writer.finish()
        await layer_changes.replace_file(self.store, info, "compressed", writer.crc, lambda: True)
        disk.remove("compressed")

    async def change(self) -> None:
        await self.rng.choice(
            [self.write, self.flush, self.flush, self.truncate, self.compact, self.compress]
        )()

    def layer_files(self) -> list[Path]:
        return sorted(self.folder.rglob("*.layer"))

    def open_layer_files(self) -> list[str]:
        """Return a path for each descriptor. That of a removed file ends in "(deleted)"."""
        paths = []
        for link in Path("/proc/self/fd").iterdir():
            with suppress(OSError):
                paths.append(os.readlink(link))
        return [path for path in paths if path.startswith(str(self.folder)) and ".layer" in path]

    def evict_from_page_cache(self) -> None:
        for path in self.layer_files():
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def request(self, **changed: object) -> pb.ReadPagesRequest:
        """Return the writer's read of all pages, with these fields changed."""
        epoch, end = self.log.timeline.epoch, self.log.end
        fields = {"id": 1, "volume": VOLUME, "epoch": epoch, "timeline_epoch": epoch, "takes_blocks": True}
        return pb.ReadPagesRequest(**fields | {"read_lsn": end, "required_scl": end, "page": PAGES} | changed)

    def random_request(self, **changed: object) -> pb.ReadPagesRequest:
        first, lsn = (
            self.rng.choice(PAGES),
            self.rng.choice([self.log.end, self.rng.choice(self.log.chain).lsn]),
        )
        runs = [range(first, first + count) for count in (1, 2, 2, 9, 30)]
        pages = self.rng.choice([*runs, sorted(self.rng.sample(range(1, 47), 8))])
        return self.request(page=pages, read_lsn=lsn, required_scl=lsn, wants_dense=first % 2 == 1, **changed)

    def expected(self, request: pb.ReadPagesRequest) -> list[bytes]:
        return [self.log.page_at(page, request.read_lsn)[1] for page in request.page]


def versions_in(reply: bytes, request: pb.ReadPagesRequest) -> list[tuple[int, bytes]]:
    message = pb.ReadPagesReply.FromString(reply)
    assert (message.id, message.error) == (request.id, "")
    if message.dense:
        lsns, content = core.unpack_reply(reply, request.page[:])
        pages = (bytes(content[at : at + PAGE_SIZE_BYTES]) for at in range(0, len(content), PAGE_SIZE_BYTES))
        return list(zip(memoryview(lsns).cast("Q"), pages, strict=True))
    return pages_of(message, request.page[:]).unpack(request.page[:])


def pages_in(reply: bytes, request: pb.ReadPagesRequest) -> list[bytes]:
    return [content for _, content in versions_in(reply, request)]
