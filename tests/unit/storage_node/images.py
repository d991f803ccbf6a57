"""Writes the image layer that compaction would, without its throttling."""

from collections.abc import Iterator
from contextlib import contextmanager

from storage_node.compaction.image_writing import _MergedPages, write_image
from storage_node.compaction.planning import Plan
from storage_node.layers.layer_file import BLOCKS_FORMAT, KIND_IMAGE, LayerWriter
from storage_node.layers.layer_map import LayerMap
from volume.page import PACKED_ZEROS
from volume.page_parts import as_image
from volume.timeline import Timeline


@contextmanager
def image_of(
    layers: LayerMap, wanted: Plan, timeline: Timeline, format: int = BLOCKS_FORMAT
) -> Iterator[LayerWriter]:
    """Return a finished image that is not in the layer map yet."""
    with layers.folder.new_layer(KIND_IMAGE, wanted.lsn_from, wanted.lsn_to, format) as writer:
        if format == BLOCKS_FORMAT:
            for _ in write_image(writer, layers, wanted, timeline):
                pass
        else:
            _write_pages(writer, layers, wanted, timeline)
        yield writer


def _write_pages(writer: LayerWriter, layers: LayerMap, wanted: Plan, timeline: Timeline) -> None:
    """Write an image with a blob for each page, as earlier releases have stored them."""
    among = wanted.inputs if all(info.kind == "image" for info in wanted.inputs) else None
    merged = _MergedPages([layers.reader(info.name) for info in wanted.inputs])
    while pages := merged.take():
        found = layers.search(pages, wanted.lsn_to, timeline, among=among)
        for page in pages:
            parts = as_image(page, found.parts(page))
            if parts.image and not (parts.image == PACKED_ZEROS and not wanted.lsn_from and writer.pages):
                writer.add(page, parts.lsn, parts.image)
    writer.finish()
    writer.commit = max(layers.deltas.last_commit(info, timeline) for info in wanted.inputs)
