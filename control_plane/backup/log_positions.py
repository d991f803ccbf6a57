"""Finds positions in a volume's log: where a span starts or ends, and whether a backup matches the volume."""

from contextlib import suppress

from backup.contents import LogPosition
from control_plane.metadata.metadata import Metadata
from control_plane.state.models.core import PlacedVolume
from control_plane.state.volumes.fork_points import ANY_TIME, Bound
from control_plane.volumes.restore_points import RestorePointFinder
from volume.errors import LsnCollected, VolumeBusy
from volume.ids import LSN_ZERO, VolumeId


class LogPositions:
    """The lookup of durable log positions at a volume's segments."""

    def __init__(self, metadata: Metadata, points: RestorePointFinder) -> None:
        self._metadata = metadata
        self._points = points

    async def newest(self, id: VolumeId) -> LogPosition:
        """Return the position after all acknowledged log, even if no segment knows yet that it is durable.

        Raises VolumeBusy or QuorumLost.
        """
        volume = await self._volume(id)
        restore_point, end = await self._points.find(volume, None)
        if not restore_point.point.lsn or len((await self._volume(id)).groups) != len(volume.groups):
            raise VolumeBusy(f"{volume.name} is still empty, or has just grown")
        ends = tuple(restore_point.point.group_ends[group.id] for group in volume.groups)
        return LogPosition(restore_point.point.lsn, restore_point.commit_us, end.timeline, ends)

    async def origin(self, id: VolumeId, time_us: int) -> LogPosition:
        """Return the position at which a fork starts.

        `time_us` is used if the segments cannot tell its time.
        """
        volume = await self._volume(id)
        assert volume.origin is not None
        with suppress(LsnCollected, VolumeBusy):
            time_us = (await self._points.find(volume, Bound(volume.origin.lsn, ANY_TIME)))[0].commit_us
        ends = tuple(group.inherited_end or LSN_ZERO for group in volume.groups)
        return LogPosition(volume.origin.lsn, time_us, volume.origin.timeline, ends)

    async def contradicts(self, id: VolumeId, mark: LogPosition) -> bool:
        """Does the volume have a different commit there?

        A copied data directory reuses LSNs for other log.
        """
        try:
            restore_point, _ = await self._points.find(await self._volume(id), Bound(mark.lsn, ANY_TIME))
        except LsnCollected:
            return False
        return restore_point.commit_us != mark.time_us

    async def _volume(self, id: VolumeId) -> PlacedVolume:
        return (await self._metadata.state()).live_record(id).volume
