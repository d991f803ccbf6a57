"""Evicts what a node has written from the page cache, while its disk is contended and the cache is too small.

A node writes all pages, but reads only the stripes whose home it is. The kernel caches written data in large folios,
and one read keeps a whole folio. After an eviction, reads load just their own stripes again, each with one request.
"""

from collections import deque
from contextlib import closing, suppress
from math import inf
from typing import Final

from storage_node.layers.coverage import LayerInfo
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.limits import MIB

_KEPT_S: Final = 3.0
"""Peers and backups may still ask for the log of a new delta."""

_WAITING_MAX: Final = 256
_SAMPLE_BYTES: Final = 32 * MIB
_LOG_END_BYTES: Final = MIB
"""The end of a hot log file stays, because an append to an evicted page would read it."""


class CacheEviction:
    """The new deltas of a node that are still in the page cache."""

    def __init__(self, host: SegmentHost) -> None:
        self._host = host
        self._deltas = deque[tuple[float, SegmentStore, LayerInfo]](maxlen=_WAITING_MAX)
        self._log_due_s = -inf

    def on_flushed(self, segment: SegmentStore) -> None:
        if segment.layers.layers and self._host.disk_share.is_contended:
            self._deltas.append((self._host.clock.monotonic() + _KEPT_S, segment, segment.layers.layers[0]))

    def evict_what_is_due(self) -> None:
        now_s = self._host.clock.monotonic()
        with suppress(OSError):  # whoever reads the file reports the error
            while self._deltas and self._deltas[0][0] <= now_s:
                _evict_blobs(*self._deltas.popleft()[1:])
            if now_s >= self._log_due_s and self._host.disk_share.is_contended:
                self._log_due_s = now_s + _KEPT_S
                for log in self._host.log.files:
                    if log.bulk is None and log.file.size > _LOG_END_BYTES:
                        log.file.forget(0, log.file.size - _LOG_END_BYTES)


def _evict_blobs(segment: SegmentStore, delta: LayerInfo) -> None:
    """Evict all but the index, unless the cache has had room even for the segment's oldest layer."""
    layers = segment.layers
    if delta.kind != "delta" or delta not in (local := layers.local):
        return
    with closing(layers.folder.open_file(local[-1].name)) as oldest:
        if oldest.is_cached(0, _SAMPLE_BYTES):
            return
    with closing(layers.folder.open_file(delta.name)) as file:
        file.forget(0, layers.reader(delta.name).index_offset)
