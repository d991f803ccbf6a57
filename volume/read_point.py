"""Read points: consistent states of a volume. Later commits do not change what is read at a read point."""

from collections.abc import Mapping
from dataclasses import dataclass

from volume.ids import Epoch, GroupId, Lsn, VolumeId


@dataclass(frozen=True, slots=True)
class ReadPoint:
    """A durable commit to read at, with what a segment must have to serve that read."""

    lsn: Lsn
    """The last LSN of a durable commit."""
    timeline_epoch: Epoch
    """A segment with an older timeline must not serve the read: it may hold annulled records at or below `lsn`."""
    group_ends: Mapping[GroupId, Lsn]
    """Each group's last record at or below `lsn`. A segment whose SCL has reached that record can serve the read."""


@dataclass(frozen=True, slots=True)
class Ancestor:
    """A volume that another one descends from, and the read point at which it was forked."""

    volume: VolumeId
    first_opened_us: int
    point: ReadPoint
