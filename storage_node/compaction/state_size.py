"""Keeps a segment's current state, the layers that a read of the newest LSN searches, within three times its live pages. Pure.

Snapshots, base backups and repairs need the current state, and history can be shortened only up to an image. So:

- Images have a part of that room. A step that would exceed it writes one image of all pages instead.
- Deltas have the rest. The more of it they fill, the faster compaction works (policy.py).
- The deltas of a bulk load stay without an image only while most of their pages are live.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from storage_node.compaction import constants
from storage_node.compaction.planning import Exemptions, Plan, image_of_range
from storage_node.layers.coverage import CountedEnd, LayerInfo, size_of
from volume.ids import LSN_ZERO


class LivePages(NamedTuple):
    """The number of distinct pages in some layers, and the size of one version of each."""

    pages: int
    size_bytes: int


IndexStarts = Callable[[LayerInfo], Sequence[int]]
"""Returns the first page of each of the layer's index blocks."""


def live_pages(layers: Iterable[LayerInfo], index_starts: IndexStarts) -> LivePages:
    """Estimate the live pages from a sample, as if the pages of each index block were consecutive.

    `layers` are newest first. A page has the average size of those in its oldest layer, which has whole pages.
    """
    sizes: dict[int, float] = {}
    for info in layers:
        starts = index_starts(info)
        length, size = -(-info.page_count // len(starts)), info.size_bytes / info.page_count
        sizes |= {
            sample: size
            for start in starts
            for sample in range(
                start // constants.LIVE_SAMPLE_PAGES, (start + length) // constants.LIVE_SAMPLE_PAGES
            )
        }
    return LivePages(
        len(sizes) * constants.LIVE_SAMPLE_PAGES, int(sum(sizes.values()) * constants.LIVE_SAMPLE_PAGES)
    )


class StateSize(NamedTuple):
    """The live pages of a segment, and the size of the images in its current state."""

    live: LivePages = LivePages(0, 0)
    image_bytes: int = 0

    @property
    def live_bytes(self) -> int:
        return max(constants.SMALL_STATE_BYTES, self.live.size_bytes)

    def filled(self, delta_bytes: int, bulk_bytes: int) -> float:
        """Return the share of their room that deltas fill. Those of a load may also use the room of images."""
        unused = max(0, constants.IMAGES_RATIO * self.live_bytes - self.image_bytes)
        lent = min(bulk_bytes, unused)
        return (delta_bytes - lent) / (
            (constants.STATE_RATIO - constants.IMAGES_RATIO) * self.live_bytes + unused - lent
        )

    def limit(self, exempt: Exemptions, seen: Sequence[LayerInfo]) -> Exemptions:
        """End the exemption of bulk deltas if they have overwritten too much."""
        return (
            replace(exempt, bulk=frozenset())
            if size_of(seen) > constants.LOAD_RATIO * self.live_bytes
            else exempt
        )

    def full_image(
        self,
        step: Plan | None,
        seen: Sequence[LayerInfo],
        exempt: Exemptions,
        counted_end: CountedEnd,
        index_starts: IndexStarts,
    ) -> Plan | None:
        """Return the step that writes an image of all pages, if that is needed instead of `step`."""
        images = [info for info in seen if info.kind == "image"]
        if not (images and self.live.pages) or exempt.lacks_room:
            return None
        if step and (step.kind == "drop" or step.only_if_read):
            return None
        deltas = step.inputs if step and step.kind == "images" else ()
        kind, end = ("images", max(map(counted_end, deltas))) if deltas else ("merge", images[0].lsn_to)
        older = image_of_range(kind, seen, LSN_ZERO, images[0].lsn_to, counted_end).inputs
        live_bytes = max(
            constants.SMALL_STATE_BYTES, self.live_bytes - self._size_of(sum(info.emptied for info in images))
        )
        # A fork leaves the waste in shared layers to its source. Its own image would free none of it.
        shared_waste = size_of(info for info in older if info.lsn_from < exempt.inherited_end) - live_bytes
        size = size_of(older) - max(0, shared_waste) + self._size_of(live_pages(deltas, index_starts).pages)
        is_for_reads = deltas and exempt.lacks_requests and not exempt.shared_ends
        ratio = constants.SATURATED_RATIO if is_for_reads else constants.IMAGES_RATIO
        if (deltas or len(images) > 1) and size > ratio * live_bytes:
            return image_of_range(kind, seen, LSN_ZERO, end, counted_end)
        return None

    def _size_of(self, pages: int) -> int:
        return pages * self.live.size_bytes // self.live.pages
