"""Retention locks. A restore takes one while it reads, and pruning then deletes nothing."""

from contextlib import suppress
from dataclasses import replace
from typing import Final

from backup.contents import BackupIndex
from backup.store import BackupStore
from runtime.logs import get_logger
from volume.errors import StoreUnavailable, VolumeBusy

events = get_logger("archive.holds")

LOCK_S: Final = 24 * 3600
"""The lifetime of a lock. A restore that is interrupted for longer may have to start again."""

RENEW_S: Final = 3600
_TRIES: Final = 3


async def acquire(archive: BackupStore, holder: str, now_s: float) -> BackupIndex:
    """Take or renew a retention lock. Returns an index whose objects are all protected.

    A caller that cannot write gets the index without a lock: a restore must also work from a read-only or
    full store.
    """

    def held(index: BackupIndex) -> BackupIndex:
        return replace(index, locks=(*_without(index, holder).locks, (holder, int(now_s + LOCK_S))))

    index = await archive.index()
    for _ in range(_TRIES):
        try:
            return await archive.change(index.identity, held)
        except StoreUnavailable as error:
            reason = str(error)
    events.warning("backup.not_held", holder=holder, reason=reason)
    return index


async def release(archive: BackupStore, holder: str) -> None:
    """Release a retention lock. If the object store fails, the lock expires by itself."""
    with suppress(StoreUnavailable, VolumeBusy):
        await archive.change((await archive.index()).identity, lambda index: _without(index, holder))


def _without(index: BackupIndex, holder: str) -> BackupIndex:
    return replace(index, locks=tuple(each for each in index.locks if each[0] != holder))
