"""Decides which layers a read needs, and which layers can be garbage-collected. Pure.

A layer covers the LSNs in (lsn_from, lsn_to]. A delta has every change in this range. An image has every page that
changed in this range, as of lsn_to. So a read at some LSN searches the deltas down to the newest image at or below the
LSN, then that image, then older layers below the image's range. It skips the other layers in the image's range.

An image is made of whole layers: every layer lies either inside or outside its range.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from math import sqrt
from operator import attrgetter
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

SPARSE_DELTAS: Final = 320
"""The history keeps an image after at most this many deltas, which bounds the layers of a historical read."""

_PARTS_MIN: Final = 2
_PARTS_MAX: Final = 6
"""Images also divide the history into about this many parts, because it can be shortened only by a whole part."""

NEWEST: Final = Lsn(2**63 - 1)
"""A value above every LSN."""


@dataclass(frozen=True, slots=True)
class RetainedHistory:
    """The LSNs that must stay readable: all from `since` on, and the pinned `points` below it."""

    since: Lsn
    points: frozenset[Lsn] = frozenset()
    collected: Lsn = LSN_ZERO
    """Layers below this LSN may be gone already, even if `since` is lower."""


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
        if not below:
            break
    return found


def size_of(layers: Iterable[LayerInfo]) -> int:
    return sum(map(attrgetter("size_bytes"), layers))


def base_of(images: Iterable[LayerInfo], kept: RetainedHistory) -> list[LayerInfo]:
    """Return the images that every read from `kept.since` on can use. Garbage collection works from the newest of them."""
    return [image for image in images if image.lsn_to <= kept.since]


def unneeded(
    layers: Sequence[LayerInfo], kept: RetainedHistory, vdl: Lsn, counted_end: CountedEnd
) -> Iterator[LayerInfo]:
    """Yield the layers that can be removed, oldest first. `layers` are all of the segment's, newest first."""
    images = [info for info in layers if info.kind == "image" and counted_end(info)]
    base = seen_at(base_of(images, kept), NEWEST, counted_end)
    base_end = base[0].lsn_to if base else -1
    pinned = {info.name for point in kept.points for info in seen_at(layers, point, counted_end)}
    surplus = _surplus(layers, images, max(kept.since, kept.collected))
    for info in reversed(layers):
        if info.lsn_to > vdl:  # above the VDL, annulled log may become valid again
            return
        if info.name not in pinned and (
            info.name in surplus
            or ((end := counted_end(info)) <= base_end and any(_covers(image, info, end) for image in base))
        ):
            yield info


def _surplus(layers: Sequence[LayerInfo], images: list[LayerInfo], since: Lsn) -> set[str]:
    """Return the names of the images that historical reads can do without.

    Reads need the image at which the history or its deltas begin. They can replace any later one with deltas.
    """
    widest = {image.lsn_to: image for image in reversed(images)}
    ends, starts = list(widest), unbroken_starts(layers)[::-1]
    begin = max([starts[0], *ends[: bisect_right(ends, since)][-1:]])
    first = bisect_left(ends, begin) + 1 if begin else 0
    needed = set(ends[:first])
    later, after = [widest[end] for end in ends[first:]], ends[first - 1] if 0 < first <= len(ends) else begin
    delta_bytes = size_of(info for info in layers if info.kind == "delta" and info.lsn_to > after)
    for image in _spaced(later, starts, after, _parts(delta_bytes, later)):
        while image.lsn_to not in needed:  # with the images below it, so that no read finds deltas there
            needed.add(image.lsn_to)
            if below := bisect_right(ends, image.lsn_from):
                image = widest[ends[below - 1]]
    return {
        image.name
        for image in images
        if image.lsn_to not in needed or widest[image.lsn_to].lsn_from < image.lsn_from
    }


def _parts(delta_bytes: int, images: list[LayerInfo]) -> float:
    """Return the number of parts that wastes the least space.

    Each part costs an image, and each cut gives up the deltas of a part. The sum is least at the root of their ratio.
    """
    image_bytes = max((image.size_bytes for image in images), default=0)
    return min(_PARTS_MAX, max(_PARTS_MIN, sqrt(delta_bytes / max(1, image_bytes))))


def _spaced(images: list[LayerInfo], starts: list[Lsn], after: Lsn, parts: float) -> Iterator[LayerInfo]:
    """Select few of these ascending images, and the last one, with short gaps from `after` on.

    Within a gap, the image that begins lowest is best, because it needs the fewest others below it.
    """
    places = [bisect_left(starts, image.lsn_to) for image in images]
    place, at = bisect_left(starts, after), 0
    gap = min(SPARSE_DELTAS, int((len(starts) - place) / parts))
    while at < len(images):
        within = range(at, bisect_right(places, place + gap, at + 1))
        at = min(reversed(within), key=lambda each: images[each].lsn_from)
        yield images[at]
        place, at = places[at], at + 1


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
