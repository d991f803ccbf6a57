"""The Python twin of a storage node's read threads (native/storage/read_thread.c), and of their table of views.

It uses nothing of a segment but the views. tests/unit/storage_node/test_read_twin.py compares it with C.
"""

from array import array
from copy import copy
from dataclasses import dataclass, field
from itertools import pairwise

from google.protobuf.message import DecodeError

from native import core
from proto import storage_pb2 as pb
from runtime.rpc.storage_messages import pages_message
from storage_node.layers.layer_file import LayerReader
from storage_node.layers.page_search import PageSearch
from storage_node.rpc.read_stream import Declined
from storage_node.segment.memory_table import MemoryTable
from storage_node.store.read_views import ReadView
from volume.errors import CorruptPage
from volume.frame import read_header
from volume.limits import READ_PAGES_MAX
from volume.timeline import Timeline


@dataclass
class _SharedLog:
    """A segment's frames, and those of them that threads can see."""

    frames: list[bytes]
    visible: MemoryTable = field(default_factory=MemoryTable)


@dataclass(eq=False)
class Published:
    """A view in the table, and the pages that it has served."""

    view: ReadView
    pages: int = 0


class ReadTwin:
    """A storage_node.store.read_views.ViewTable, and the two steps in which a thread serves a request."""

    layers_max = 1000

    def __init__(self) -> None:
        self.published: list[Published] = []
        self._pages = 0

    def share_layer(self, reader: LayerReader) -> LayerReader:
        # A simulated file stays readable after it is closed or removed, like a descriptor of the thread's own.
        own = copy(reader)
        own.file = own.content = reader.file.opened()
        if reader.content is not reader.file:
            own.content = copy(reader.content)
            own.content._file = own.file
        return own

    def share_log(self, frames: list[bytes]) -> _SharedLog:
        return _SharedLog(frames)

    def index_log(self, log: _SharedLog) -> bool:
        for frame in log.frames[len(log.visible.frames) :]:
            log.visible.add(frame, read_header(frame))
        return True

    def publish(self, view: ReadView) -> Published:
        self.published.insert(0, Published(view))
        return self.published[0]

    def withdraw(self, handle: Published) -> None:
        self.published.remove(handle)

    def take_extra_reads(self, handle: Published) -> int:
        return 0

    def take_page_count(self, handle: Published) -> int:
        pages, handle.pages = handle.pages, 0
        return pages

    def pages_served(self) -> int:
        return self._pages

    def hold_view(self, data: bytes, *, is_retried: bool = False) -> Published | Declined:
        try:
            request = pb.ReadPagesRequest.FromString(data)
        except DecodeError:
            return Declined(data, lacks_view=False)
        ascends = all(before < page for before, page in pairwise([0, *request.page]))
        if not (ascends and 0 < len(request.page) <= READ_PAGES_MAX and request.takes_blocks):
            return Declined(data, lacks_view=False)
        serving = (each for each in self.published if each.view.serves(request))
        return next(serving, Declined(data, lacks_view=not is_retried))

    def answer(self, data: bytes, held: Published) -> bytes | Declined:
        """Return the encoded reply. The view may have been withdrawn since `hold_view`."""
        request, view = pb.ReadPagesRequest.FromString(data), held.view
        pages, lsn, ends = request.page[:], request.read_lsn, array("Q", view.annulled)
        search = PageSearch(
            pages, lsn, Timeline(view.timeline_epoch, tuple(zip(ends[::2], ends[1::2], strict=True)))
        )
        try:
            search.begin_with(view.log.visible.look_up(pages, lsn)[1])
            search.search_in(layer for layer in view.layers if layer.lsn_from < lsn)
            found = search.packed()
        except CorruptPage:
            return Declined(data, lacks_view=False)
        held.pages += len(pages)
        self._pages += len(pages)
        reply = pages_message(request.id, found, pages).SerializeToString()
        return core.dense_reply(reply, pages) if request.wants_dense else reply
