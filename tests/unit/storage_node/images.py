"""Writes the image layer that compaction would, without its throttling."""

from collections.abc import Iterator
from contextlib import contextmanager

from storage_node.layers.compaction import Plan
from storage_node.layers.image_writing import write_image
from storage_node.layers.layer_file import BLOCKS_FORMAT, KIND_IMAGE, LayerWriter
from storage_node.layers.layer_map import LayerMap
from volume.timeline import Timeline


@contextmanager
def image_of(
    layers: LayerMap, wanted: Plan, timeline: Timeline, format: int = BLOCKS_FORMAT
) -> Iterator[LayerWriter]:
    """Return a finished image that is not in the layer map yet."""
    with layers.folder.new_layer(KIND_IMAGE, wanted.lsn_from, wanted.lsn_to, format) as writer:
        for _ in write_image(writer, layers, wanted, timeline):
            pass
        yield writer
