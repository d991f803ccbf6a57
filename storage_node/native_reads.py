"""Implements the read threads (rpc/read_stream.py) and their views with native/storage/page_search.c, on real sockets and files."""

import errno
from typing import Final, NamedTuple

from native import core, has
from runtime.fast_path import FileContent
from runtime.files.disk import content_of
from runtime.rpc.socket_stream import SocketStream
from runtime.rpc.transport import Stream
from storage_node.budget import DEFAULT_BUDGET, NodeBudget
from storage_node.layers import layer_file
from storage_node.layers.compressed_file import ChunkTable, CompressedFile
from storage_node.layers.layer_file import LayerReader
from storage_node.rpc.read_stream import ReadThread, ReadThreads
from storage_node.rpc.read_thread import NativeReadThread
from storage_node.store.read_views import ReadView
from volume.ids import Lsn, PageNumber


class LayerDescription(NamedTuple):
    """What C needs to search a layer without its LayerReader."""

    content: FileContent
    chunks: ChunkTable | None
    blobs: object
    sparse: object
    index_offset: int
    block_bytes: int
    lsn_from: Lsn
    first_page: PageNumber
    last_page: PageNumber
    cache_bytes: int
    """Its index blocks are cached while those of all layers take less than this."""


class NativeReads:
    """The `ReadThreads` of one node, in C."""

    def __init__(self, budget: NodeBudget = DEFAULT_BUDGET) -> None:
        self.table: Final = core.new_view_table()
        self.layers_max = budget.open_layers
        self._cache_bytes = budget.index_block_bytes

    async def start(self, stream: Stream, request: bytes) -> ReadThread | None:
        if not isinstance(stream, SocketStream):
            return None
        thread = NativeReadThread(self.table, stream)
        return thread if await thread.start(request) else None

    def share_layer(self, reader: LayerReader) -> object:
        if (content := content_of(reader.file)) is None:
            raise OSError(errno.ENOTSUP, f"only Python can read layer {reader.name}")
        _, blobs, sparse, *_ = reader.search_handle
        description = LayerDescription(
            content=content,
            chunks=reader.content.chunk_table() if isinstance(reader.content, CompressedFile) else None,
            blobs=blobs,
            sparse=sparse,
            index_offset=reader.index_offset,
            block_bytes=layer_file._BLOCK_BYTES,
            lsn_from=reader.lsn_from,
            first_page=reader.first_page,
            last_page=reader.last_page,
            cache_bytes=self._cache_bytes,
        )
        return core.share_layer(description)

    def share_log(self, frames: list[bytes]) -> object:
        return core.share_log(frames)

    def index_log(self, log: object) -> bool:
        return core.index_log(log)

    def publish(self, view: ReadView) -> object:
        return core.publish_view(self.table, view)

    def withdraw(self, handle: object) -> None:
        core.withdraw_view(self.table, handle)

    def take_extra_reads(self, handle: object) -> int:
        return core.take_extra_reads(handle)

    def take_page_count(self, handle: object) -> int:
        return core.take_page_count(handle)

    def pages_served(self) -> int:
        return core.pages_served(self.table)


def native_reads(budget: NodeBudget = DEFAULT_BUDGET) -> ReadThreads | None:
    """Return the native read threads, or None without the C extension."""
    return NativeReads(budget) if has() else None
