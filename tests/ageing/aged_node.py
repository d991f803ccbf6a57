"""A real storage node with a segment of many layers, and each kind of work whose cost may depend on their number.

The layers are real files, but a delta has only one record, which is a commit. Only the delta that a search by time reads
is as large as in a busy database.
"""

import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, cast

from proto import storage_pb2 as pb
from runtime.clock import Clock
from runtime.files.disk import Disk
from storage_node.layers.coverage import NEWEST, LayerInfo
from storage_node.layers.layer_file import KIND_DELTA, KIND_IMAGE, LayerWriter
from storage_node.metrics import registry_of
from storage_node.node import StorageNode
from storage_node.rpc.log_search import _look_back
from storage_node.rpc.status_report import StatusReport
from storage_node.store.segment_reads import frames_after, read_pages
from storage_node.store.segment_store import SegmentStore
from tests.ageing.segment_model import MEMBERSHIP
from volume.frame import encode_frame, read_header
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, PageNumber, SegmentId, VolumeId
from volume.limits import PAGE_SIZE_BYTES
from volume.page import checksum, pack_page
from volume.redo_record import COMMIT_STAMP, FLAG_CPL, FLAG_WHOLE_PAGE, RedoRecord, encode_record
from volume.timeline import Timeline

VOLUME: Final = VolumeId(1)
GROUP: Final = GroupId(0)

_TIMELINE: Final = Timeline(Epoch(1))
_CONTENT: Final = b"\1" * PAGE_SIZE_BYTES
_PACKED: Final = pack_page(_CONTENT)
_PAGE: Final = PageNumber(1)

_DELTA_LSNS: Final = 100_000
_IMAGE_DELTAS: Final = 48
_SEARCHED: Final = 3
"""The number of the large delta."""


def _commit(lsn: int, previous: int, page: int = _PAGE) -> RedoRecord:
    """Return a commit whose stamp is its LSN."""
    payload, flags = COMMIT_STAMP.pack(lsn, 9) + _PACKED, FLAG_CPL | FLAG_WHOLE_PAGE
    return RedoRecord(Lsn(lsn), Lsn(previous), LSN_ZERO, PageNumber(page), checksum(_CONTENT), flags, payload)


class AgedNode:
    """The node, and its steps. They run once each, in the order of `steps`."""

    def __init__(self, disk: Disk, clock: Clock, deltas: int, records: int = 65_536) -> None:
        self._disk, self._deltas, self._records = disk, deltas, records
        self.node = StorageNode("n", "az1", disk, cast(Any, None), clock, random.Random(1))

    @property
    def segment(self) -> SegmentStore:
        return self.node.host.segment(VOLUME, GROUP)

    async def write_files(self) -> None:
        """Write the deltas, an image after each few of them, and the manifest. Every second image has all pages."""
        await self.node.host.epochs.open()
        segment = SegmentStore(self._disk, "n", VOLUME, SegmentId(GROUP, 0), MEMBERSHIP)
        infos = []
        for number in range(1, self._deltas + 1):
            start, end = (number - 1) * _DELTA_LSNS, number * _DELTA_LSNS
            count = self._records if number == _SEARCHED else 1
            lsns = random.Random(1).sample(range(end - count + 1, end + 1), count)
            records = (
                _commit(lsn, lsn - 1 if count > 1 else start, _PAGE + at) for at, lsn in enumerate(lsns)
            )
            blobs = ((record.page_number, record.lsn, encode_record(record)) for record in records)
            infos.append(_write_layer(segment, KIND_DELTA, start, end, blobs))
            if number % _IMAGE_DELTAS == 0:
                start = end - _IMAGE_DELTAS * _DELTA_LSNS if number // _IMAGE_DELTAS % 2 else 0
                infos.append(_write_layer(segment, KIND_IMAGE, start, end, [(_PAGE, Lsn(end), _PACKED)]))
        await segment.layers.open(infos)
        segment.flushed_lsn = segment.layers.complete_lsn
        await segment.install(_TIMELINE, segment.flushed_lsn)
        segment.close()

    def steps(self) -> dict[str, Callable[[], Awaitable[object]]]:
        return {
            "Start": self.node.open,
            "Compaction plan, and removal of surplus images": self._compact,
            "Flush, with the manifest": self._flush,
            "Status": self._status,
            "Metrics": self._metrics,
            "Read of the past": self._read,
            "Search by time": self._search,
            "Log for a peer": self._gossip,
            "Scrub of the manifest": self._scrub_manifest,
            "Compression": self._compress,
            "Removal of half the history": self._expire,
        }

    async def _compact(self) -> None:
        self.segment.retention.expire_pins(float("inf"))
        await self.node.compactor.compact(self.segment, may_write=False)

    async def _flush(self) -> None:
        end = self.segment.flushed_lsn
        frame = encode_frame(VOLUME, GROUP, _TIMELINE.epoch, [encode_record(_commit(end + 1, end))], end)
        frames = [(read_header(frame), frame)]
        await self.node.host.sync_segments(await self.node.append(VOLUME, _TIMELINE.epoch, frames, end, end))
        await self.node.flusher.flush(self.segment)
        assert self.segment.flushed_lsn == end + 1

    async def _status(self) -> None:
        StatusReport(self.node).build()

    async def _metrics(self) -> None:
        list(registry_of(self.node).collect())

    async def _read(self) -> None:
        lsn = Lsn(self._deltas // 2 * _DELTA_LSNS)
        assert read_pages(self.segment, [_PAGE], lsn, lsn).unpack([_PAGE]) == [(lsn, _CONTENT)]

    async def _search(self) -> None:
        stamp = _SEARCHED * _DELTA_LSNS - self._records // 2
        request = pb.LookBackRequest(lsn=NEWEST, time_us=stamp, timeline=_TIMELINE.encode(), wants_next=True)
        found = await _look_back(self.segment, request)
        assert (found.commit_lsn, found.next_commit_us) == (stamp, stamp + 1)

    async def _gossip(self) -> None:
        assert frames_after(self.segment, LSN_ZERO)[0]

    async def _scrub_manifest(self) -> None:
        await self.node.scrub._check_manifest(self.segment)

    async def _compress(self) -> None:
        assert await self.node.compactor.compress()

    async def _expire(self) -> None:
        self.node.retention.set_window(VOLUME, Lsn(self._deltas // 2 * _DELTA_LSNS))
        await self._compact()
        await self._compact()
        assert self.segment.layers.retained_from


def _write_layer(
    segment: SegmentStore, kind: int, start: int, end: int, blobs: Iterable[tuple[PageNumber, Lsn, bytes]]
) -> LayerInfo:
    folder, kind_name, ends = (
        segment.layers.folder,
        "delta" if kind == KIND_DELTA else "image",
        (Lsn(start), Lsn(end)),
    )
    name = folder.new_name(kind_name, *ends)
    writer = LayerWriter(folder.create(name), name, kind, *ends)
    for blob in blobs:
        writer.add(*blob)
    writer.finish()
    writer.file.close()
    return LayerInfo(name, kind_name, *ends, writer.pages, writer.file.size, writer.crc, Lsn(end), end)
