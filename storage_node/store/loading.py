"""Loads a segment from its directory when the node starts."""

from collections.abc import Callable
from contextlib import suppress

from runtime.files.disk import Disk
from storage_node.layers.remote import RemoteFile
from storage_node.segment.chain import Chain
from storage_node.segment.condition import SegmentHealth
from storage_node.store.epoch_file import NO_EPOCHS, VolumeEpochs
from storage_node.store.manifest import Manifest, read_manifest
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, SegmentFailed
from volume.ids import LSN_ZERO, VolumeId


async def load_segment(
    disk: Disk, node: str, folder: str, epochs_of: Callable[[VolumeId], VolumeEpochs] = lambda _: NO_EPOCHS
) -> SegmentStore:
    """Load a segment from its directory. Raises CorruptRecord, UnknownFormat."""
    saved = read_manifest(disk, folder)
    # A process that was killed while replacing the manifest may not have made the rename durable.
    await disk.sync_folder(folder)
    segment = SegmentStore(disk, node, saved.volume, saved.id, saved.membership)
    segment.manifest.on_durable(saved)
    await _open_layers(segment, saved)
    await _begin_chain(segment, saved, epochs_of(saved.volume))
    return segment


async def _open_layers(segment: SegmentStore, saved: Manifest) -> None:
    segment.flushed_lsn, segment.layers.inherited_end = saved.flushed_lsn, saved.inherited_end
    segment.layers.remote.update((name, RemoteFile(source)) for name, source in saved.remote.items())
    if bad := await segment.layers.open(saved.layers, saved.retained_from, saved.kept_points):
        segment.missing = tuple(info for info in saved.layers if info.name in bad)
        segment.condition.fail(f"layers missing or damaged: {', '.join(bad)}", SegmentHealth.CORRUPT)


async def _begin_chain(segment: SegmentStore, own: Manifest, shared: VolumeEpochs) -> None:
    """Begin the chain at the end of the layers, with the newer of the manifest's and the epoch file's epochs."""
    timeline = shared.timeline if shared.timeline.epoch > own.timeline.epoch else own.timeline
    scl = LSN_ZERO
    with suppress(CorruptPage), segment.condition.detecting_corruption():
        scl = segment.counted_scl(own.flushed_lsn, timeline)
    segment.chain = Chain(
        scl, max(own.promised, shared.promised), timeline, max(own.known_vdl, shared.known_vdl)
    )
    segment.manifest.timeline_epoch = timeline.epoch
    if timeline is not own.timeline and not timeline.counts(own.flushed_lsn) and segment.failed is None:
        segment.flushed_lsn = scl  # as in `adopt_timeline`, which the node has not completed
        with suppress(SegmentFailed):
            await segment.save()
