"""Sets the pins and the retention window that a volume's segments on this node share. retention.py applies them."""

from storage_node.store.retention import Retention
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.ids import LSN_ZERO, GroupId, Lsn, VolumeId
from volume.limits import PIN_S


class VolumeRetention:
    """The retention operations that apply to all of a volume's segments on this node."""

    def __init__(self, host: SegmentHost) -> None:
        self._host = host

    def begin(self, segment: SegmentStore) -> None:
        """Initialize a segment that was just opened.
        It retains everything until holders have had time to renew their pins."""
        layers = segment.layers
        window_from = LSN_ZERO if segment.lacks_history else layers.retained_from
        segment.retention.begin(window_from, layers.kept_points, self._host.clock.monotonic() + PIN_S)

    def pin(self, volume: VolumeId, holder: str, lsn: Lsn) -> list[GroupId]:
        """Keep the LSN readable for PIN_S from now on. Return the groups that this node can read at it.

        Segments that are being filled or repaired are pinned, too, because their new layers may contain the LSN.
        """
        self._of(volume).pin(holder, lsn, self._host.clock.monotonic() + PIN_S)
        return [
            segment.id.group
            for segment in self._host.segments_of(volume)
            if segment.failed is None and not segment.group_slot.filling and segment.layers.retains(lsn)
        ]

    def has_passed(self, volume: VolumeId, lsn: Lsn) -> bool:
        """Return True if garbage collection has passed this LSN in some segment, so that a pin costs disk space."""
        return any(lsn in segment.layers.kept_points for segment in self._host.segments_of(volume))

    def unpin(self, volume: VolumeId, holder: str) -> None:
        self._of(volume).unpin(holder)

    def set_window(self, volume: VolumeId, window_from: Lsn) -> None:
        """Set the LSN from which the volume retains its history."""
        self._of(volume).set_window(window_from)

    def on_no_writer(self, volume: VolumeId) -> None:
        """Raise the read floor, which a restart has reset. The next writer reads nothing below the VDL."""
        for segment in self._host.segments_of(volume):
            segment.retention.raise_read_floor(segment.chain.known_vdl)

    def window_of(self, volume: VolumeId) -> Lsn | None:
        return self._of(volume).volume_window

    def _of(self, volume: VolumeId) -> Retention:
        """Any segment stands for the whole volume. Without one, a change has no effect."""
        return next((each.retention for each in self._host.segments_of(volume)), None) or Retention()
