"""Finds the last state that a cache's volume has in common with another volume. Pure."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from volume.ids import LSN_ZERO, Lsn, VolumeId
from volume.read_point import Ancestor


class CacheStamp(NamedTuple):
    """The volume and the LSN for which an index is valid."""

    volume: VolumeId
    first_opened_us: int
    """Distinguishes unrelated volumes that have the same ID, but not copies of one volume. 0 if unknown."""
    lsn: Lsn

    def has_volume_of(self, other: "CacheStamp") -> bool:
        return self.volume == other.volume and self.first_opened_us == other.first_opened_us != 0


NO_STAMP: Final = CacheStamp(VolumeId(0), 0, LSN_ZERO)

Lineage = Sequence[CacheStamp]
"""A state of a volume, followed by the last state of each ancestor that belongs to its history."""


def lineage_of(stamp: CacheStamp, ancestors: Sequence[Ancestor]) -> Lineage:
    found = [stamp]
    for each in ancestors:
        found.append(CacheStamp(each.volume, each.first_opened_us, min(each.point.lsn, found[-1].lsn)))
    return found


def common_state(cached: Lineage, now: Lineage) -> CacheStamp | None:
    """Return the last state that is in both histories, or None if none is known.

    This compares only names and LSNs. `CacheSource.validate` also proves that the cached state is not from a copy.
    """
    if cached[0].has_volume_of(now[0]) and cached[0].lsn > now[0].lsn:
        return None  # storage may have been replaced by an older copy, which uses these LSNs again
    return next((min(one, other) for one in cached for other in now if one.has_volume_of(other)), None)
