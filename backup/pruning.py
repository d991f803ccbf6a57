"""Prunes a backup and merges its log chunks, as retention.py and merging.py decide.

The process may be killed at any point, and two may run concurrently. A backup can have a million objects, so
listings are processed page by page.
"""

import asyncio
from contextlib import aclosing
from itertools import islice
from typing import Final, NamedTuple

from backup.contents import BackupIndex, Span
from backup.merging import merge, runs_to_merge
from backup.retention import unused
from backup.store import BackupStore
from volume.commit_stamps import make_stamp, period_of
from volume.errors import ArchiveDamaged, VolumeBusy
from volume.ids import Lsn

_MERGE_PERIOD_US: Final = 6 * 3600 * 10**6
"""Earlier runs have examined older log. What they have missed stays as it is, which costs a restore only requests."""

_NAMES_AT_ONCE: Final = 10_000
_EXISTS_MAX: Final = 32
"""Up to this many objects are confirmed without a listing."""


async def merge_old_chunks(archive: BackupStore, identity: str, before_us: int) -> int:
    """Merge the log chunks from before that time. Returns how many small ones were replaced."""
    index, count = await archive.own_index(identity), 0
    for span in index.spans:
        if len(bases := _bases_to_merge_between(span, before_us)) < 2:
            continue
        sizes: dict[Lsn, int] = {}
        first = max([bases[0], *(up_to for _, up_to in span.joined[-1:])])
        async with aclosing(archive.small_chunks(span, first)) as pages:
            async for page in pages:
                sizes |= page
                if max(page, default=0) >= bases[-1]:
                    break
        for run in runs_to_merge(bases, sizes):
            if not await merge(archive, index, span, run):
                break
            count += len(run) - 1
    return count


def _bases_to_merge_between(span: Span, before_us: int) -> list[Lsn]:
    period = period_of(span.bases[-1].time_us) if span.bases else 0
    until = make_stamp(period, before_us)
    bases = [each for each in span.bases if each.time_us <= until]
    examined = sum(each.time_us < until - _MERGE_PERIOD_US for each in bases)
    return [each.lsn for each in bases[max(0, examined - 1) :]]


class KeptObjects:
    """The objects that one run of pruning has confirmed to exist: base backups, their layers, and merged log chunks.

    These objects replace older ones, which may be dropped only after that.
    """

    def __init__(self, archive: BackupStore) -> None:
        self._archive = archive
        self._is_confirmed: dict[str, bool] = {}
        """The garbage collector skips a dictionary of strings. It would visit each member of a set."""
        self.names: Final = self._is_confirmed.keys()

    async def confirm(self, index: BackupIndex) -> None:
        """Add the index's objects. Raises ArchiveDamaged if one is missing, which ends the run."""
        known, before = self._is_confirmed, len(self.names)
        for entry in index.bases:
            if entry.name not in known:
                for layer in (it for layers in (await self._archive.base(entry)).layers for it in layers):
                    if f"{layer.name}.0" not in known:
                        known |= dict.fromkeys(layer.parts, False)
                known[entry.name] = True
        for span in index.spans:
            for after, up_to in span.joined:
                known.setdefault(span.joined_name(after, up_to), False)
        for folder in ("layers", "joined") if len(known) - before > _EXISTS_MAX else ():
            async for page in self._archive.objects.listing(folder):
                known |= {name: True for name in page if name in known}
        names = iter(known)
        while batch := list(islice(names, _NAMES_AT_ONCE)):
            for name in [each for each in batch if not known[each]]:
                await self._confirm_unlisted(index, name)
            await asyncio.sleep(0)

    async def _confirm_unlisted(self, index: BackupIndex, name: str) -> None:
        archive = self._archive
        if await archive.exists(name):
            self._is_confirmed[name] = True
            return
        if not await archive.is_newest(index):
            raise VolumeBusy(f"check {archive.url}: another process has pruned the backup meanwhile")
        raise ArchiveDamaged(
            f"the backup at {archive.url} is damaged: {name} is missing, so nothing is deleted."
            " Put the object back, or begin a new backup in an empty location"
        )


class Deletion(NamedTuple):
    """The bytes that were deleted, and those of the remaining objects."""

    freed_bytes: int
    left_bytes: int


async def delete_unused(archive: BackupStore, identity: str, kept: KeptObjects, folder: str = "") -> Deletion:
    """Delete the unused objects in the folder, but only if all kept ones are confirmed to exist."""
    index, is_confirmed = await archive.own_index(identity), False
    freed = listed = 0
    async for page in archive.objects.listing(folder):
        listed += sum(page.values())
        if not is_confirmed and unused(index, kept.names, page):
            await kept.confirm(index)
            is_confirmed = True
        if is_confirmed and (names := unused(index, kept.names, page)):
            await archive.objects.delete(names)
            freed += sum(page[name] for name in names)
    return Deletion(freed, listed - freed)
