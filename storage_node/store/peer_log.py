"""Rebuilds frames from delta layers, for a peer that lacks this log.

A layer's records are sorted by page, so restoring LSN order requires reading the whole layer. A peer fetches the frames
over several requests, so the frames of the last layer are cached while requests continue.
"""

import asyncio
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from runtime.uninterrupted import uninterruptible
from storage_node.layers.layer_map import LayerMap
from storage_node.segment.chain import Chain
from volume.errors import VolumeError
from volume.frame import encode_frames
from volume.ids import Epoch, GroupId, Lsn, VolumeId
from volume.limits import KIB
from volume.redo_record import lsn_of, split_records

_STEP_BYTES: Final = 128 * KIB
_RANGE_LSNS: Final = 4096
"""One step reads this many bytes, or sorts the records of this many LSNs."""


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
        self._loading = asyncio.Lock()

    @uninterruptible
    async def load(self, lsn: Lsn, chain: Chain) -> None:
        """Cache the frames that follow `lsn` in small steps, so that `frames_after` does not block. It reports errors."""
        async with self._loading:
            info = next(self._layers.log_layers_after(lsn), None)
            if info is None or self._has(info.name, chain):
                return
            with suppress(VolumeError, OSError):
                for _ in self._read(info.name, chain):
                    await asyncio.sleep(0)
                    if info.name not in self._layers.folder.readers:
                        return

    def frames_after(self, lsn: Lsn, chain: Chain) -> list[bytes]:
        """Return the frames with records above `lsn`, from the oldest layer that has any. Raises CorruptPage, OSError."""
        self._asked = True
        for info in self._layers.log_layers_after(lsn):
            if not self._has(info.name, chain):
                deque(self._read(info.name, chain), maxlen=0)
            assert self._kept is not None
            if found := self._kept.frames[bisect_right(self._kept.ends, lsn) :]:
                return found
        return []

    def _has(self, layer: str, chain: Chain) -> bool:
        return self._kept is not None and (self._kept.layer, self._kept.epoch) == (
            layer,
            chain.timeline.epoch,
        )

    def _read(self, layer: str, chain: Chain) -> Iterator[None]:
        """Cache the layer's frames, and yield after each step."""
        reader, timeline, vdl = self._layers.folder.whole(layer), chain.timeline, chain.known_vdl
        by_range, size = defaultdict[int, list[bytes]](list), 0
        for entry in reader.entries():
            for _, record in split_records(reader.blob(entry), 0):
                if timeline.counts(lsn := lsn_of(record)):
                    by_range[lsn // _RANGE_LSNS].append(record)
                if (size := size + len(record)) >= _STEP_BYTES:
                    size = 0
                    yield
        kept = _CachedFrames(layer, timeline.epoch, [], [])
        for number in sorted(by_range):
            if kept.frames:
                yield
            records = sorted(by_range.pop(number), key=lsn_of)
            for end, frame in encode_frames(self._volume, self._group, timeline.epoch, records, vdl):
                kept.ends.append(end)
                kept.frames.append(frame)
        self._kept, self._asked = kept, True

    def evict_if_unused(self) -> bool:
        """Free the cached frames if no peer has requested them since the last call. Return whether some remain."""
        if not self._asked:
            self._kept = None
        self._asked = False
        return self._kept is not None
