"""Decides which layers a read needs, and which layers can be garbage-collected. Pure.

A layer covers the LSNs in (lsn_from, lsn_to]. A delta has every change in this range. An image has every page that
changed in this range, as of lsn_to. So a read at some LSN searches the deltas down to the newest image at or below the
LSN, then that image, then older layers below the image's range. It skips the other layers in the image's range.

An image is made of whole layers: every layer lies either inside or outside its range.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from volume.ids import LSN_ZERO, Lsn
from volume.redo_record import Commit
from volume.timeline import Timeline

Identity = tuple[str, Lsn, Lsn, int, int]


@dataclass(frozen=True, slots=True)
class LayerInfo:
    """The metadata of a layer, as the manifest stores it. `kind` is "delta" or "image"."""

    name: str
    kind: str
    lsn_from: Lsn
    """The exclusive start of the layer's LSN range."""
    lsn_to: Lsn
    """The inclusive end of the layer's LSN range."""
    page_count: int
    size_bytes: int
    crc: int = 0
    """The crc32c of the file."""
    commit_lsn: Lsn = LSN_ZERO
    commit_us: int = 0
    """The last commit that ends in the layer, or in the layers that it was compacted from."""
    emptied: int = 0
    """The number of pages that became empty in this layer. Their content in older layers is wasted space."""

    @property
    def commit(self) -> Commit:
        return Commit(self.commit_lsn, self.commit_us)

    @property
    def identity(self) -> Identity:
        """A key that is equal for every copy of the layer, on any node and under any name."""
        return self.kind, self.lsn_from, self.lsn_to, self.size_bytes, self.crc


CountedEnd = Callable[[LayerInfo], Lsn]
"""Returns the last valid LSN of a layer. An image has only one LSN, so the result is 0 if that is annulled."""

SPARSE_DELTAS: Final = 32
"""An image with fewer deltas than this in its range is removed once a larger image covers it. Historical reads must
then search these deltas, but the history takes less space."""

NEWEST: Final = Lsn(2**63 - 1)
"""A value above every LSN."""


@dataclass(frozen=True, slots=True)
class RetainedHistory:
    """The LSNs that must stay readable: all from `since` on, and the pinned `points` below it."""

    since: Lsn
    points: frozenset[Lsn] = frozenset()


@dataclass(frozen=True, slots=True)
class Coverage:
    """How much log the layers of a segment contain, and at which LSNs they can be read."""

    complete: Lsn
    """The layers have every record up to here."""
    timeline: Timeline
    known_vdl: Lsn
    retained_from: Lsn
    kept_points: frozenset[Lsn]
    """Pages can be read as of `retained_from`, of all later LSNs, and of these."""
    inherited_end: Lsn
    """For a fork: the last record that it shares with its source."""
    lacks_history: bool = False
    """True if the group has history below `retained_from`."""

    def covers(self, end: Lsn) -> bool:
        """Return whether these layers can replace corrupt ones that end at `end`.

        If the timeline annuls `end`, it is unknown how much of the corrupt layers is valid. These layers must then
        extend beyond the annulled range.
        """
        return self.complete >= (end if self.timeline.counts(end) else self.timeline.skip(end) + 1)


def seen_at(layers: Iterable[LayerInfo], lsn: Lsn, counted_end: CountedEnd) -> list[LayerInfo]:
    """Return the layers that a read at `lsn` searches, in search order. `layers` are all of the segment's, newest first."""
    found = []
    below = lsn
    for info in layers:
        if info.lsn_from >= below:
            continue
        if info.kind == "image":
            if info.lsn_to > lsn or not counted_end(info):
                continue
            below = info.lsn_from
        found.append(info)
    return found


def base_of(images: Iterable[LayerInfo], kept: RetainedHistory) -> list[LayerInfo]:
    """Return the images that every read from `kept.since` on can use. Garbage collection works from the newest of them."""
    return [image for image in images if image.lsn_to <= kept.since]


def unneeded(
    layers: Sequence[LayerInfo], kept: RetainedHistory, vdl: Lsn, counted_end: CountedEnd
) -> list[LayerInfo]:
    """Return the layers that can be removed. `layers` are all of the segment's, newest first."""
    images = [info for info in layers if info.kind == "image" and counted_end(info)]
    base = base_of(images, kept)
    pinned = {info.name for point in kept.points for info in seen_at(layers, point, counted_end)}
    starts = unbroken_starts(layers)

    def is_unneeded(info: LayerInfo) -> bool:
        if info.lsn_to > vdl or info.name in pinned:  # above the VDL, annulled log may become valid again
            return False
        if any(_covers(image, info, counted_end(info)) for image in base):
            return True
        return info.kind == "image" and any(
            image.lsn_to == info.lsn_to or (info.lsn_to > kept.since and _is_sparse(info, starts))
            for image in images
            if _covers(image, info, info.lsn_to)
        )

    return [info for info in layers if is_unneeded(info)]


def _covers(image: LayerInfo, info: LayerInfo, end: Lsn) -> bool:
    """Return whether the image replaces the layer for reads above both. `end` is the layer's last valid LSN."""
    same = info.kind == "image" and (image.lsn_from, image.lsn_to) == (info.lsn_from, info.lsn_to)
    return image.lsn_from <= info.lsn_from and end <= image.lsn_to and not same


def replaced_by(image: LayerInfo, seen: Sequence[LayerInfo], counted_end: CountedEnd) -> list[LayerInfo]:
    """Return the layers that another segment's image would replace. `seen` are the layers that the newest read searches.

    The result is empty unless whole layers fill the image's range, and no delta without an image lies below them.
    """
    covered = max((info.lsn_to for info in seen if info.kind == "image"), default=LSN_ZERO)
    if any(covered < counted_end(info) <= image.lsn_from for info in seen):
        return []
    inside = [info for info in seen if info.lsn_from < image.lsn_to and counted_end(info) > image.lsn_from]
    fills = (
        min((info.lsn_from for info in inside), default=None) == image.lsn_from
        and max(map(counted_end, inside)) == image.lsn_to
        and all(_covers(image, info, counted_end(info)) for info in inside)
    )
    return inside if fills else []


def unbroken_starts(layers: Sequence[LayerInfo]) -> list[Lsn]:
    """Return the last LSN of all layers, then the start of each delta, descending, down to the first gap between deltas."""
    starts = [layers[0].lsn_to if layers else LSN_ZERO]
    for info in layers:
        if info.kind == "delta":
            if info.lsn_to < starts[-1]:
                break
            starts.append(info.lsn_from)
    return starts


def _is_sparse(image: LayerInfo, starts: Sequence[Lsn]) -> bool:
    """Return whether all deltas of the image's range still exist, and are few."""
    inside = sum(image.lsn_from <= start < image.lsn_to for start in starts)
    return starts[-1] <= image.lsn_from and inside < SPARSE_DELTAS
