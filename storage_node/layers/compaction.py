"""Turns deltas into images and merges images, so that a cold read searches few layers.

    images   makes one image of four or more deltas (up to the VDL) that no image covers
    merge    makes one image of several images, each not much larger than all newer ones together
    drop     removes layers that no read needs any more (coverage.py)

A writer makes the pages of deleted files empty. An image that begins at the first LSN omits such pages, which frees disk
space. Images are made and merged earlier if many of their pages are empty.
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, islice
from typing import Final

from storage_node.layers.coverage import NEWEST, KeptHistory, LayerInfo, base_of, seen_at, unneeded
from storage_node.layers.layer_file import BLOCKS_FORMAT, LayerWriter
from storage_node.layers.layer_map import LayerMap
from storage_node.layers.page_search import PageSearch
from volume.ids import LSN_ZERO, Lsn, PageNumber
from volume.packed_pages import PackedPages
from volume.page import PACKED_ZEROS, ZERO_PAGE
from volume.page_block import DatedPage, block_of, head_of, masks_of, pack_block
from volume.page_parts import as_image
from volume.timeline import Timeline

DELTAS_MAX: Final = 4
_SLOW_DELTAS: Final = 4 * DELTAS_MAX
_IMAGES_MAX: Final = 4
_GROWTH: Final = 2
_BLOCKS_A_STEP: Final = 8

_EMPTIED: Final = 5
"""If more than one page in this many has become empty, older layers are rewritten: at most three bytes are written for each
byte that is freed."""


@dataclass(frozen=True, slots=True)
class Plan:
    kind: str
    """"images", "merge" or "drop"."""
    inputs: tuple[LayerInfo, ...]
    lsn_from: Lsn = LSN_ZERO
    lsn_to: Lsn = LSN_ZERO
    """After "drop": everything from here on stays readable, and these points below it."""
    points: frozenset[Lsn] = frozenset()


def plan(
    layers: tuple[LayerInfo, ...],
    counted_end: Callable[[LayerInfo], Lsn],
    vdl: Lsn,
    kept: KeptHistory,
    inherited_end: Lsn = LSN_ZERO,
) -> Plan | None:
    """The most useful step now; None if there is none.

    A layer covers LSNs up to the last one that counts (`counted_end`). So an image whose LSN was annulled covers nothing.

    `inherited_end`: up to this LSN, a fork shares its layers with its source. A fork that rewrites them takes as much space
    as the source. So it waits until it has changes of its own, or so many layers that reads are slow.
    """
    if gone := unneeded(layers, kept, vdl, counted_end):
        images = (info for info in layers if info.kind == "image" and counted_end(info))
        base = max((info.lsn_to for info in base_of(images, kept)), default=LSN_ZERO)
        return Plan("drop", tuple(gone), lsn_to=base, points=kept.points)
    images_now = [info for info in seen_at(layers, NEWEST, counted_end) if info.kind == "image"]
    covered = images_now[0].lsn_to if images_now else LSN_ZERO
    ready = [
        info
        for info in layers
        if info.kind == "delta" and covered < info.lsn_to <= vdl and covered < counted_end(info)
    ]
    own = sum(info.lsn_from >= inherited_end for info in ready)
    if own >= DELTAS_MAX or len(ready) >= _SLOW_DELTAS or (own and _much_is_empty(ready, images_now)):
        end = max(counted_end(info) for info in ready)
        return Plan("images", tuple(ready), min(i.lsn_from for i in ready), end)
    if covered > inherited_end and (
        tier := _with_waste(images_now, kept, inherited_end) or _tier(images_now)
    ):
        return Plan("merge", tuple(tier), min(i.lsn_from for i in tier), tier[0].lsn_to)
    return None


def _much_is_empty(newer: Sequence[LayerInfo], older: Sequence[LayerInfo] = ()) -> bool:
    """Did many pages become empty in the newer layers?"""
    emptied = sum(info.emptied for info in newer)
    return emptied * _EMPTIED > sum(info.page_count for info in (*newer, *older))


def _with_waste(images: list[LayerInfo], kept: KeptHistory, inherited_end: Lsn) -> list[LayerInfo]:
    """The images that can be removed right after they are merged, if merging them frees much space.

    Images inside the window must wait: the disk would hold their pages twice until the window has passed. Images that a
    fork shares with its source must wait, too.
    """
    old = [info for info in images if info.lsn_to <= kept.since]
    if len(old) < 2 or old[-1].lsn_to <= inherited_end:
        return []
    return old if _much_is_empty(old) else []


def _tier(images: list[LayerInfo]) -> list[LayerInfo]:
    """The newest images that are worth merging: each not much larger than all newer ones together."""
    tier = [images[0]]
    size = images[0].size_bytes
    for info in images[1:]:
        if info.size_bytes > _GROWTH * size:
            break
        tier.append(info)
        size += info.size_bytes
    return tier if len(tier) >= _IMAGES_MAX else []


def write_image(writer: LayerWriter, layers: LayerMap, wanted: Plan, timeline: Timeline) -> Iterator[None]:
    """Write the layer of a plan "images" or "merge". Yields after a few pages, so that the caller can rest."""
    among = wanted.inputs if wanted.kind == "merge" else None
    inputs = (layers.reader(info.name).pages() for info in wanted.inputs)
    pages = (page for page, _ in groupby(heapq.merge(*inputs)))
    blocks = (list(block) for _, block in groupby(pages, block_of))
    write = _write_blocks if writer.format == BLOCKS_FORMAT else _write_pages
    while portion := [page for block in islice(blocks, _BLOCKS_A_STEP) for page in block]:
        write(writer, portion, layers.search(portion, wanted.lsn_to, timeline, among=among), wanted)
        yield
    writer.finish()
    writer.commit = max(layers.last_commit(info, timeline) for info in wanted.inputs)


def _write_pages(writer: LayerWriter, pages: list[PageNumber], found: PageSearch, wanted: Plan) -> None:
    for page in pages:
        parts = as_image(page, found.parts(page))
        if parts.image and not (parts.image == PACKED_ZEROS and _omits_empty(wanted) and writer.pages):
            writer.add(page, parts.lsn, parts.image)


def _write_blocks(writer: LayerWriter, pages: list[PageNumber], found: PageSearch, wanted: Plan) -> None:
    packed = found.packed()
    unchanged = _unchanged_blocks(packed, pages)
    others = [page for page in pages if block_of(page) not in unchanged]
    contents = dict(zip(others, packed.unpack(others), strict=True)) if others else {}
    for first, block in groupby(pages, block_of):
        if first in unchanged:
            writer.add_block(unchanged[first])
            continue
        kept: dict[PageNumber, DatedPage] = {}
        for page in block:
            lsn, content = contents[page]
            if lsn and not (content == ZERO_PAGE and _omits_empty(wanted) and (writer.pages or kept)):
                kept[page] = lsn, content
        if kept:
            writer.add_block(pack_block(kept))


def _unchanged_blocks(packed: PackedPages, pages: list[PageNumber]) -> dict[PageNumber, bytes]:
    """By first page: the blocks that have exactly the wanted pages, all up to date and none empty. They are only copied."""
    masks, changed = masks_of(pages), masks_of(packed.singles)
    newest = {head.first: (head, block) for block in packed.blocks for head in [head_of(block)]}
    return {
        first: block
        for first, (head, block) in newest.items()
        if head.mask == masks[first] and first not in changed and not head.emptied
    }


def _omits_empty(wanted: Plan) -> bool:
    """May the image omit empty pages? Only if no older layer could have them. A layer still needs at least one page."""
    return wanted.lsn_from == LSN_ZERO
