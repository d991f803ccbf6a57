"""Adds snapshots to a backup's index, and removes them. Pure."""

from dataclasses import replace
from itertools import count

from backup.contents import BackupIndex, BackupSnapshot
from volume.ids import VolumeId


def with_snapshot(index: BackupIndex, volume: VolumeId, new: BackupSnapshot) -> BackupIndex:
    """Add a snapshot. An older one of the same name is kept, as NAME~1, NAME~2 and so on."""
    if volume in index.snapshots_seen:
        return index
    taken = {each.name for each in index.snapshots}
    free = next(name for number in count(1) if (name := f"{new.name}~{number}") not in taken)
    older = (replace(each, name=free) if each.name == new.name else each for each in index.snapshots)
    return replace(index, snapshots=(*older, new), snapshots_seen=(*index.snapshots_seen, volume))


def without_snapshot(index: BackupIndex, old: BackupSnapshot) -> BackupIndex:
    others = tuple(each for each in index.snapshots if each.base != old.base)
    if others == index.snapshots:
        return index
    return replace(index, snapshots=others, generation=index.generation + 1)
