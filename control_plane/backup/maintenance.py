"""The recurring work on a backup: scheduled snapshots and verification. control_plane/schedules/ starts it."""

from functools import partial

from backup.pruning import KeptObjects
from backup.snapshots import with_scheduled_snapshot, without_expired_snapshots
from backup.verification import BackupVerifier
from cluster.scheduling.schedules import SnapshotRetention
from control_plane.backup.uploader import Uploader
from runtime.clock import Clock
from volume.errors import VolumeBusy


async def take_snapshot(uploader: Uploader, keep: SnapshotRetention, now_s: float) -> None:
    """Keep the cluster's present state as a snapshot in its backup, and drop the expired snapshots."""
    await uploader.update_base_backup()
    await uploader.change(partial(with_scheduled_snapshot, now_s=now_s))
    async with uploader.copying:  # a new generation would invalidate a running upload
        if (kept := without_expired_snapshots(uploader.index, keep)).snapshots != uploader.index.snapshots:
            await KeptObjects(uploader.archive).confirm(kept)
            await uploader.change(partial(without_expired_snapshots, keep=keep))


async def verify(uploader: Uploader, clock: Clock) -> list[str]:
    """Read the whole backup at its rate limit, and return the problems found."""
    if (end := uploader.log.end) is None or not uploader.index.bases:
        raise VolumeBusy(f"cannot verify {uploader.archive.url} yet: it is not restorable, or it is stalled")
    span, uploaded = end.span, end.mark.lsn
    index = await uploader.change(lambda index: index)

    async def throttle(size_bytes: int) -> None:
        await clock.sleep(size_bytes / uploader.backup.bytes_per_s)

    verifier = BackupVerifier(uploader.archive, throttle)
    problems = (await verifier.run(index)).problems
    if not problems and verifier.ends.get(span, uploaded) < uploaded:
        return [f"the newest objects in log/{span}/ are missing"]
    return problems
