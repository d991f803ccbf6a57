"""Rebuilds frames from delta layers, for a peer that lacks this log.

A layer's records are sorted by page, so restoring LSN order requires reading the whole layer. A peer fetches the frames
over several requests, so the frames of the last layer are cached while requests continue.
"""

from bisect import bisect_right
from typing import NamedTuple

from storage_node.layers.layer_map import LayerMap
from storage_node.segment.chain import Chain
from volume.frame import encode_frames
from volume.ids import Epoch, GroupId, Lsn, VolumeId
from volume.redo_record import encode_record


class _CachedFrames(NamedTuple):
    """The cached frames of one layer, in the timeline of one epoch."""

    layer: str
    epoch: Epoch
    frames: list[bytes]
    ends: list[Lsn]
    """Each frame's last LSN."""


class PeerLog:
    """Serves a segment's flushed log to gossiping peers, with a cache of one layer's frames."""

    def __init__(self, layers: LayerMap, volume: VolumeId, group: GroupId) -> None:
        self._layers = layers
        self._volume = volume
        self._group = group
        self._kept: _CachedFrames | None = None
        self._asked = False

    def frames_after(self, lsn: Lsn, chain: Chain) -> list[bytes]:
        """Return the frames with records above `lsn`, from the oldest layer that has any. Raises CorruptPage, OSError."""
        self._asked = True
        for info in self._layers.log_layers_after(lsn):
            kept = self._kept
            if kept is None or kept.layer != info.name or kept.epoch != chain.timeline.epoch:
                kept = self._kept = self._read(info.name, chain)
            if found := kept.frames[bisect_right(kept.ends, lsn) :]:
                return found
        return []

    def _read(self, layer: str, chain: Chain) -> _CachedFrames:
        self._kept = None  # free the old frames before loading the next ones
        counts = chain.timeline.counts
        records = [encode_record(each) for each in self._layers.deltas.records_of(layer) if counts(each.lsn)]
        epoch = chain.timeline.epoch
        frames = encode_frames(self._volume, self._group, epoch, records, chain.known_vdl)
        return _CachedFrames(
            layer, epoch, [frame for _, frame in frames], [last_lsn for last_lsn, _ in frames]
        )

    def evict_if_unused(self) -> bool:
        """Free the cached frames if no peer has requested them since the last call. Return whether some remain."""
        if not self._asked:
            self._kept = None
        self._asked = False
        return self._kept is not None
