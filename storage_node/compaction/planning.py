"""Plans compactions: turns deltas into images and merges images, so that a cold read searches few layers.

    images   makes one image of the deltas (up to the VDL) that no image covers
    merge    makes one image of several images, because they are many, or have many empty or overwritten pages
    drop     removes layers that no read needs any more (coverage.py)

A writer overwrites the pages of deleted files with zeros. An image that begins at the first LSN omits such pages.

state_size.py adds the steps that keep the current state small, and policy.py decides when a step runs.

No step leaves a delta without an image below an image, but earlier releases have stored such histories.
A fork of one may begin with such deltas, so a merge includes them.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate, islice
from typing import Final

from storage_node.compaction import constants
from storage_node.layers.coverage import (
    NEWEST,
    CountedEnd,
    LayerInfo,
    RetainedHistory,
    base_of,
    seen_at,
    unneeded,
)
from volume.ids import LSN_ZERO, Lsn


@dataclass(frozen=True, slots=True)
class Plan:
    """One compaction step: its kind, its input layers, and the LSN range of its output."""

    kind: str
    """One of "images", "merge" and "drop"."""
    inputs: tuple[LayerInfo, ...]
    lsn_from: Lsn = LSN_ZERO
    lsn_to: Lsn = LSN_ZERO
    """For "drop": every LSN from here on stays readable, and so do the `points` below it."""
    points: frozenset[Lsn] = frozenset()
    only_if_read: bool = False
    """True if the image takes additional space, which is worthwhile only if many reads search its inputs."""

    @property
    def is_large(self) -> bool:
        """True if the step rewrites images of more pages than one step should read."""
        return sum(info.page_count for info in self.inputs if info.kind == "image") > constants.STEP_PAGES


@dataclass(frozen=True, slots=True)
class Exemptions:
    """The layers whose compaction should be deferred for as long as possible, and what the disk lacks."""

    inherited_end: Lsn = LSN_ZERO
    """Deltas that begin below this LSN are shared with a fork's source, which writes their images."""
    shared_ends: frozenset[Lsn] = frozenset()
    """Up to each of these LSNs, another segment has the same layers. It can link an image that ends there (sharing.py)."""
    bulk: frozenset[str] = frozenset()
    """The names of the deltas of a bulk load, which are almost as fast to read as an image."""
    lacks_room: bool = False
    """True if the disk has no space for an image of all pages."""
    lacks_requests: bool = False
    """True if its requests are scarce, and its space is not."""


NO_EXEMPTIONS: Final = Exemptions()

PageSpan = Callable[[Sequence[LayerInfo]], int]
"""Returns the distance from the lowest to the highest page of the layers, which bounds their number of distinct pages."""


def _page_count(layers: Sequence[LayerInfo]) -> int:
    return sum(info.page_count for info in layers)


def plan(
    layers: tuple[LayerInfo, ...],
    counted_end: Callable[[LayerInfo], Lsn],
    vdl: Lsn,
    kept: RetainedHistory,
    exempt: Exemptions = NO_EXEMPTIONS,
    page_span: PageSpan = _page_count,
) -> Plan | None:
    """Return the most useful compaction step, or None.

    A layer covers LSNs up to its last valid one (`counted_end`), so an image whose LSN was annulled covers nothing.
    """
    if gone := tuple(islice(unneeded(layers, kept, vdl, counted_end), constants.DROPPED_MAX)):
        counted = (info for info in layers if info.kind == "image" and counted_end(info))
        base = max((info.lsn_to for info in base_of(counted, kept)), default=LSN_ZERO)
        return Plan("drop", gone, lsn_to=base, points=kept.points)
    seen = seen_at(layers, NEWEST, counted_end)
    images = [info for info in seen if info.kind == "image"]
    covered = images[0].lsn_to if images else LSN_ZERO
    ready = [
        info
        for info in reversed(seen)
        if info.kind == "delta" and covered < info.lsn_to <= vdl and covered < counted_end(info)
    ]
    tier = _due_images(images, kept, exempt, page_span) if covered > exempt.inherited_end else []
    if (due := _due_deltas(ready, images, kept, exempt)) and not (
        tier and len(images) >= constants.MANY_IMAGES
    ):
        return _image_of_oldest(due, counted_end, exempt)
    if tier:
        return image_of_range("merge", seen, tier[-1].lsn_from, tier[0].lsn_to, counted_end)
    inherited = [info for info in ready if info.lsn_from < exempt.inherited_end]
    if (
        len(inherited) > constants.BULK_MAX
        or sum(info.name not in exempt.bulk for info in inherited) >= constants.SLOW_DELTAS
    ):
        return replace(_image_of_oldest(inherited, counted_end, exempt), only_if_read=True)
    return None


def image_of_range(
    kind: str, seen: Sequence[LayerInfo], lsn_from: Lsn, lsn_to: Lsn, counted_end: CountedEnd
) -> Plan:
    """Plan an image that replaces all layers of the current state in this range."""
    inputs = (info for info in seen if lsn_from <= info.lsn_from < counted_end(info) <= lsn_to)
    return Plan(kind, tuple(inputs), lsn_from, lsn_to)


def _due_deltas(
    ready: list[LayerInfo], images: list[LayerInfo], kept: RetainedHistory, exempt: Exemptions
) -> list[LayerInfo]:
    """Select the deltas, oldest first, that should be compacted into images.

    Within the retention window, an image of bulk deltas would only store their pages twice. They therefore wait until
    they have left the window, or until enough other deltas lie above them.
    """
    has_own = bool(ready) and ready[-1].lsn_from >= exempt.inherited_end
    bulk = others = due = 0
    for count, info in enumerate(ready, 1):
        is_own = info.lsn_from >= exempt.inherited_end
        if info.name in exempt.bulk and (info.lsn_to > kept.since or not is_own):
            bulk += 1
        elif is_own:
            others += 1
            if others >= max(
                constants.DELTAS_MAX, min(constants.SLOW_DELTAS, bulk // constants.BULK_PER_DELTA)
            ):
                due = count
    emptied = sum(info.emptied for info in ready)
    if has_own and not bulk and emptied * constants.WASTE > _page_count([*ready, *images]):
        return ready
    return ready[: max(due, constants.STEP_DELTAS) if has_own and bulk > constants.BULK_MAX else due]


def _image_of_oldest(deltas: list[LayerInfo], counted_end: CountedEnd, exempt: Exemptions) -> Plan:
    """Plan an image of as many of the oldest deltas as fit one step. It ends where another segment stops sharing them.

    A step is as large as it can be: reads gain little from an image of the oldest deltas, and after scattered changes
    every step reads all older layers.
    """
    inputs, count = [], 0.0
    for info in _within_a_step(deltas) if exempt.lacks_room else deltas:
        inputs.append(info)
        count += 1 / constants.BULK_PER_DELTA if info.name in exempt.bulk else 1
        if count >= constants.STEP_DELTAS or counted_end(info) in exempt.shared_ends:
            break
    return Plan("images", tuple(inputs), min(i.lsn_from for i in inputs), max(map(counted_end, inputs)))


def _within_a_step(layers: list[LayerInfo]) -> list[LayerInfo]:
    """Return the first layer, and as many of the following ones as fit a step that is not large."""
    totals = accumulate(info.page_count for info in layers)
    return layers[: max(1, sum(total <= constants.STEP_PAGES for total in totals))]


def _due_images(
    images: list[LayerInfo], kept: RetainedHistory, exempt: Exemptions, page_span: PageSpan
) -> list[LayerInfo]:
    """Select the images, newest first, that should be merged.

    Large images wait until they have left the retention window, and shared ones until no other segment has them. Before
    that, the disk would hold their pages twice.
    """
    own = [info for info in images if info.lsn_to > max(exempt.shared_ends, default=LSN_ZERO)]
    common = [info for info in images if info.lsn_to <= min(exempt.shared_ends, default=LSN_ZERO)]
    for some in own, common, images:
        if len(old := base_of(some, kept)) > 1 and _frees_space(old, exempt, page_span):
            return old
    return _tier(images if len(images) >= constants.MANY_IMAGES else _within_a_step(own)) or _tier(
        base_of(own, kept)
    )


def _frees_space(images: list[LayerInfo], exempt: Exemptions, page_span: PageSpan) -> bool:
    """Return whether a merge would omit many pages, and more than those that stay for forks which cannot link it."""
    pages = _page_count(images)
    emptied = 0 if images[-1].lsn_from else sum(info.emptied for info in images)
    forked = max((end for end in exempt.shared_ends if end < images[0].lsn_to), default=LSN_ZERO)
    staying = _page_count([info for info in images if info.lsn_to <= forked])
    return max(emptied, pages - page_span(images)) > max(pages / constants.WASTE, staying)


def _tier(images: list[LayerInfo]) -> list[LayerInfo]:
    """Select the newest images for a size-tiered merge: each is not much larger than all newer ones together."""
    tier = images[:1]
    size = sum(info.size_bytes for info in tier)
    for info in images[1:]:
        if info.size_bytes > constants.GROWTH * size:
            break
        tier.append(info)
        size += info.size_bytes
    return tier if len(tier) >= constants.IMAGES_MAX else []
