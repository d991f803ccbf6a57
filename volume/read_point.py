"""Read points: consistent states of a volume. Later commits do not change what is read at a read point."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, VolumeId


class StampedCommit(NamedTuple):
    """Identifies a commit, and so the history up to it. Copies of a volume reuse its LSNs, but at other times."""

    lsn: Lsn
    group: GroupId
    """The group of the commit's last record, which carries the stamp."""
    stamp: int


UNKNOWN_COMMIT: Final = StampedCommit(LSN_ZERO, GroupId(0), 0)


@dataclass(frozen=True, slots=True)
class ReadPoint:
    """A durable commit to read at, with what a segment must have to serve that read."""

    lsn: Lsn
    """The last LSN of a durable commit."""
    timeline_epoch: Epoch
    """A segment with an older timeline must not serve the read: it may hold annulled records at or below `lsn`."""
    group_ends: Mapping[GroupId, Lsn]
    """Each group's last record at or below `lsn`. A segment whose SCL has reached that record can serve the read."""
    commit: StampedCommit = field(default=UNKNOWN_COMMIT, compare=False)
    """The commit at `lsn` or one shortly before it, if the writer knows its stamp."""


@dataclass(frozen=True, slots=True)
class Ancestor:
    """A volume that another one descends from, and the read point at which it was forked."""

    volume: VolumeId
    first_opened_us: int
    point: ReadPoint
