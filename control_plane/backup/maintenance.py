"""The recurring work on a backup: scheduled snapshots and verification. control_plane/schedules/ starts it."""

from functools import partial
from typing import Final

from backup.locks import release
from backup.pruning import confirm_stored
from backup.snapshots import with_scheduled_snapshot, without_expired_snapshots
from backup.verification import BackupVerifier
from cluster.scheduling.schedules import SnapshotRetention
from control_plane.backup.uploader import Uploader
from runtime.clock import Clock
from volume.errors import VolumeBusy, VolumeError

_HOLDER: Final = "scheduled verify"
"""The holder of the retention lock is constant, so a verification replaces the lock of an interrupted one."""


async def take_snapshot(uploader: Uploader, keep: SnapshotRetention, now_s: float) -> None:
    """Keep the cluster's present state as a snapshot in its backup, and drop the expired snapshots."""
    await uploader.update_base_backup()
    await uploader.change(partial(with_scheduled_snapshot, now_s=now_s))
    async with uploader.copying:  # a new generation would invalidate a running upload
        if (kept := without_expired_snapshots(uploader.index, keep)).snapshots != uploader.index.snapshots:
            await confirm_stored(uploader.archive, kept, await uploader.archive.objects.sizes())
            await uploader.change(partial(without_expired_snapshots, keep=keep))


async def verify(uploader: Uploader, clock: Clock) -> list[str]:
    """Read the whole backup at its rate limit, and return the problems found."""
    if (end := uploader.log.end) is None or not uploader.index.bases:
        raise VolumeBusy(f"cannot verify {uploader.archive.url} yet: it is not restorable, or it is stalled")
    span, uploaded = end.span, end.mark.lsn
    await uploader.change(lambda index: index)  # a former owner must not touch the new owner's lock

    async def throttle(size_bytes: int) -> None:
        await clock.sleep(size_bytes / uploader.backup.bytes_per_s)

    verifier = BackupVerifier(uploader.archive, throttle)
    try:
        problems = (await verifier.run_with_lock(_HOLDER, clock.now)).problems
    except VolumeError:
        await release(uploader.archive, _HOLDER)
        raise
    await release(uploader.archive, _HOLDER)  # not after a cancellation, which must not wait for the store
    if not problems and verifier.ends.get(span, uploaded) < uploaded:
        return [f"the newest objects in log/{span}/ are missing"]
    return problems
