"""Loads the segments from their directories when the node starts."""

from collections.abc import Callable
from contextlib import suppress

from runtime.files.disk import Disk
from runtime.logs import get_logger
from runtime.system.memory import collector_paused
from storage_node.layers.remote import RemoteFile
from storage_node.segment.chain import Chain
from storage_node.segment.condition import SegmentHealth
from storage_node.store.epoch_file import NO_EPOCHS, VolumeEpochs
from storage_node.store.manifest import MANIFEST, Manifest, clear_folder, read_manifest
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.errors import CorruptPage, CorruptRecord, SegmentFailed
from volume.ids import LSN_ZERO, VolumeId

events = get_logger("storage_node.node")


async def load_directories(host: SegmentHost, add: Callable[[SegmentStore], None]) -> set[str]:
    """Load all segments that have a directory. Return the names of the directories with a manifest."""
    disk, names = host.disk, []
    for name in disk.list("segments"):
        if disk.exists(f"segments/{name}/{MANIFEST}"):
            names.append(name)
        else:  # the node crashed while it created or dropped the segment
            await clear_folder(disk, f"segments/{name}")
    # A process that was killed while replacing a manifest may not have made the rename durable.
    await disk.sync_folders([f"segments/{name}" for name in names])
    with collector_paused():
        for name in names:
            try:
                add(await load_segment(disk, host.id, f"segments/{name}", host.epochs.of))
            except CorruptRecord as error:
                # The node runs without this segment. The control plane notices that it is missing, and replaces it.
                events.error("segment.lost", node=host.id, folder=name, reason=str(error))
    return set(names)


async def load_segment(
    disk: Disk, node: str, folder: str, epochs_of: Callable[[VolumeId], VolumeEpochs] = lambda _: NO_EPOCHS
) -> SegmentStore:
    """Load a segment from its synced directory. Raises CorruptRecord, UnknownFormat."""
    saved = read_manifest(disk, folder)
    segment = SegmentStore(disk, node, saved.volume, saved.id, saved.membership)
    await open_layers(segment, saved)
    await _begin_chain(segment, saved, epochs_of(saved.volume))
    return segment


async def open_layers(segment: SegmentStore, saved: Manifest) -> None:
    """Give the segment the layers of its durable manifest."""
    segment.manifest.on_durable(saved)
    segment.flushed_lsn, segment.layers.inherited_end = saved.flushed_lsn, saved.inherited_end
    segment.lacks_history = saved.lacks_history
    segment.layers.remote.update((name, RemoteFile(source)) for name, source in saved.remote.items())
    if bad := await segment.layers.open(saved.layers, saved.retained_from, saved.kept_points):
        segment.missing = tuple(info for info in saved.layers if info.name in bad)
        segment.condition.fail(f"layers missing or damaged: {', '.join(bad)}", SegmentHealth.CORRUPT)


def adopt_epochs(segment: SegmentStore, shared: VolumeEpochs) -> None:
    """Apply the epoch file to a deferred segment. No timeline annuls its inherited log."""
    if shared.timeline.epoch > segment.chain.timeline.epoch:
        segment.chain.install(shared.timeline, segment.chain.scl)
        segment.chain.learn_vdl(shared.known_vdl)
        segment.manifest.timeline_epoch = shared.timeline.epoch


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
