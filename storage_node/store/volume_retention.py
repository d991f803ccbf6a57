"""Forwards a volume's pins and retention window to its segments on this node. retention.py applies them."""

from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from volume.ids import GroupId, Lsn, VolumeId
from volume.limits import PIN_S


class VolumeRetention:
    """The retention operations that apply to all of a volume's segments on this node."""

    def __init__(self, host: SegmentHost) -> None:
        self._host = host

    def begin(self, segment: SegmentStore) -> None:
        """Initialize a segment that was just opened.
        It retains everything until holders have had time to renew their pins."""
        layers = segment.layers
        segment.retention.begin(
            layers.retained_from, layers.kept_points, self._host.clock.monotonic() + PIN_S
        )

    def pin(self, volume: VolumeId, holder: str, lsn: Lsn) -> list[GroupId]:
        """Keep the LSN readable for PIN_S from now on. Return the groups that this node can read at it.

        Segments that are being filled or repaired are pinned, too, because their new layers may contain the LSN.
        """
        until_s = self._host.clock.monotonic() + PIN_S
        own = self._host.segments_of(volume)
        for segment in own:
            segment.retention.pin(holder, lsn, until_s)
        return [
            segment.id.group
            for segment in own
            if segment.failed is None and not segment.group_slot.filling and segment.layers.retains(lsn)
        ]

    def has_passed(self, volume: VolumeId, lsn: Lsn) -> bool:
        """Return True if garbage collection has passed this LSN in some segment, so that a pin costs disk space."""
        return any(lsn in segment.layers.kept_points for segment in self._host.segments_of(volume))

    def unpin(self, volume: VolumeId, holder: str) -> None:
        for segment in self._host.segments_of(volume):
            segment.retention.unpin(holder)

    def set_window(self, volume: VolumeId, window_from: Lsn) -> None:
        """Set the LSN from which the volume retains its history."""
        for segment in self._host.segments_of(volume):
            segment.retention.set_window(window_from)
