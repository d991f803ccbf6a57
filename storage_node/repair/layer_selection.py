"""Selects the layers that a peer copies, if it does not need all of them."""

from collections.abc import Iterable
from itertools import islice, takewhile
from typing import NamedTuple

from storage_node.layers.coverage import NEWEST, LayerInfo
from storage_node.store.segment_store import SegmentStore
from volume.ids import Lsn


class Selection(NamedTuple):
    """Some layers of a segment, and the LSNs at which they can be read without the others."""

    layers: tuple[LayerInfo, ...]
    retained_from: Lsn
    kept_points: frozenset[Lsn]


def all_layers(segment: SegmentStore) -> Selection:
    return Selection(segment.layers.layers, segment.layers.retained_from, segment.layers.kept_points)


def current_layers(segment: SegmentStore, pins: Iterable[Lsn] = ()) -> Selection:
    """Return the layers that garbage collection would leave without a retention window. Raises CorruptPage, OSError."""
    layers, retention, timeline = segment.layers, segment.retention, segment.chain.timeline
    vdl = segment.chain.known_vdl
    since = max(min(retention.read_floor or vdl, vdl), layers.retained_from)  # a new writer reads at the VDL
    base = layers.seen_at(since, timeline)
    begins = max([layers.retained_from, *(info.lsn_to for info in base if info.kind == "image")])
    pinned = {*pins, *retention.kept.points, *layers.kept_points}
    points = frozenset(lsn for lsn in pinned if lsn < begins and layers.retains(lsn))
    needed = [*takewhile(lambda info: info.lsn_to > begins, layers.layers), *base]
    for lsn in (NEWEST, *sorted(points)):
        needed += layers.seen_at(lsn, timeline)
    return Selection(tuple(dict.fromkeys(needed)), begins, points)


def deltas_after(segment: SegmentStore, lsn: Lsn, count_max: int) -> list[LayerInfo]:
    """Return the deltas that continue the log exactly after `lsn`, oldest first, up to the first annulled end."""
    found: list[LayerInfo] = []
    for info in islice(segment.layers.log_layers_after(lsn), count_max):
        if info.lsn_from != lsn or not segment.chain.timeline.counts(info.lsn_to):
            break
        found.append(info)
        lsn = info.lsn_to
    return found
