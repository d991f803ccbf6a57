"""Prunes a backup and merges its log chunks, as retention.py and merging.py decide.

The process may be killed at any point, and two may run concurrently.
"""

from collections.abc import Collection
from typing import Final

from backup.contents import BackupIndex
from backup.merging import merge, runs_to_merge
from backup.retention import unused
from backup.store import BackupStore
from volume.commit_stamps import make_stamp, period_of
from volume.errors import ArchiveDamaged, VolumeBusy

_DELETES_AT_ONCE: Final = 1000


async def merge_old_chunks(archive: BackupStore, identity: str, before_us: int) -> int:
    """Merge the log chunks from before that time. Returns how many small ones were replaced."""
    index, count = await archive.own_index(identity), 0
    sizes = await archive.objects.sizes("log")
    for span in index.spans:
        period = period_of(span.bases[-1].time_us) if span.bases else 0
        for run in runs_to_merge(span, sizes, make_stamp(period, before_us)):
            if not await merge(archive, index, span, run):
                break
            count += len(run) - 1
    return count


async def delete_unused(archive: BackupStore, identity: str) -> int:
    """Delete unused objects, but only if all kept ones are confirmed to exist. Returns the bytes freed."""
    index = await archive.own_index(identity)
    sizes = await archive.objects.sizes()
    parts: set[str] = set()
    if unused(index, parts, sizes):
        parts = await confirm_stored(archive, index, sizes)
    names = unused(index, parts, sizes)
    for at in range(0, len(names), _DELETES_AT_ONCE):
        await archive.objects.delete(names[at : at + _DELETES_AT_ONCE])
    return sum(sizes[name] for name in names)


async def confirm_stored(archive: BackupStore, index: BackupIndex, listed: Collection[str]) -> set[str]:
    """Confirm that the index's base backups, their layers and its merged log chunks exist.

    These objects replace older ones. Returns the parts of those layers. Raises ArchiveDamaged if an object is
    missing.
    """
    parts: set[str] = set()
    for entry in index.bases:
        base = await archive.base(entry)
        parts.update(part for layers in base.layers for layer in layers for part in layer.parts)
    joined = {span.chunk_name(after) for span in index.spans for after, _ in span.joined}
    for name in sorted(each for each in parts | joined if each not in listed):
        if await archive.exists(name):
            continue
        if not await archive.is_newest(index):
            raise VolumeBusy(f"check {archive.url}: another process has pruned the backup meanwhile")
        raise ArchiveDamaged(
            f"the backup at {archive.url} is damaged: {name} is missing, so nothing is deleted."
            " Put the object back, or begin a new backup in an empty location"
        )
    return parts
