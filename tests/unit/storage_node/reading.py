"""Reads a segment as others do: its pages as a reader, and the extent of its layers as a copying peer."""

from storage_node.layers.coverage import Coverage
from storage_node.store import segment_reads
from storage_node.store.segment_store import SegmentStore
from volume.ids import Lsn, PageNumber


def read(segment: SegmentStore, page: int, lsn: int, required_scl: int) -> tuple[Lsn, bytes]:
    """The LSN of the page's last change, and its content."""
    pages = [PageNumber(page)]
    return segment_reads.read_pages(segment, pages, Lsn(lsn), Lsn(required_scl)).unpack(pages)[0]


def reach_of(segment: SegmentStore) -> Coverage:
    layers, chain = segment.layers, segment.chain
    return Coverage(
        segment.flushed_lsn,
        chain.timeline,
        chain.known_vdl,
        layers.retained_from,
        layers.kept_points,
        layers.inherited_end,
    )
