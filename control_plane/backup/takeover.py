"""Takes over a backup location once its owner has stopped writing. backup/takeover.py explains the fencing."""

from dataclasses import replace
from typing import Final, NamedTuple

from backup.contents import BackupIndex
from backup.restore_plan import plan_restore
from backup.store import BackupStore
from backup.takeover import period_that_keeps_all_s, taken_over
from control_plane.backup.log_chain import BackupContext
from control_plane.state.models.core import Backup
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_of, properties_of, put_backup
from control_plane.volumes.restore_rules import restore_of
from runtime.logs import get_logger
from volume.commit_stamps import JUMP_S, wall_us
from volume.errors import InvalidRequest
from volume.ids import Lsn

events = get_logger("control.backup")

_QUIET_S: Final = 30.0
"""The owner counts as stopped if the backup has no commit that is younger than this."""

_WATCH_S: Final = 10.0
"""The backup is watched for at least this long, because an owner may be uploading old commits."""


class _LogEnd(NamedTuple):
    """The end of a backup's log. It changes while the owner uploads."""

    span: int
    lsn: Lsn
    time_us: int


def check_takeover(state: State, cluster: str, url: str) -> None:
    """Raise InvalidRequest unless the cluster may become the owner of this location."""
    restored = restore_of(state, state.volume(cluster))
    if restored is None or restored.request.url != url:
        raise InvalidRequest(
            f"cannot take over {url}: {cluster} was not restored from it. Choose an empty location"
        )
    for other in state.backups:
        if other.on and other.url == url and other.cluster != cluster:
            raise InvalidRequest(
                f"cannot take over {url}: {other.cluster} is still backed up there. Run `sixfold backups"
                f" disable --cluster {other.cluster}` first"
            )


async def take_over(archive: BackupStore, backup: Backup, context: BackupContext, keep_s: int = 0) -> None:
    """Make the backup's identity the owner of the location. Raises InvalidRequest while the owner still writes.

    Without `keep_s`, the retention period is extended to the location's earliest restore point.
    """
    former = await archive.index()
    if former.identity == backup.identity:
        return
    check_takeover(await context.metadata.state(), backup.cluster, archive.url)
    end = await _end_once_quiet(archive, context)
    since_us = max(end.time_us, int(1e6 * context.clock.now()))
    # The period is saved first, so that it also applies if the control plane stops after the index has changed.
    keep_s = keep_s or max(backup.keep_s, period_that_keeps_all_s(former, context.clock.now()))
    state = await context.metadata.change(
        lambda state: put_backup(state, replace(backup_of(state, backup.cluster) or backup, keep_s=keep_s))
    )
    volume = state.volume(backup.cluster).id
    start, properties = await context.marks.newest(volume), properties_of(state, volume, context.configured())

    def rule(index: BackupIndex) -> BackupIndex:
        if index.spans[-1].number != end.span:
            raise _still_written(archive)
        return taken_over(index, backup.identity, backup.cluster, volume, since_us, start, properties)

    await archive.change(former.identity, rule)
    events.info("backup.taken_over", cluster=backup.cluster, url=archive.url, former=former.cluster)


async def _end_once_quiet(archive: BackupStore, context: BackupContext) -> _LogEnd:
    clock, end = context.clock, await _log_end(archive)
    age_s = clock.now() - end.time_us / 1e6
    if age_s < -JUMP_S:
        raise InvalidRequest(
            f"cannot take over {archive.url}: its last commit is dated {-age_s:.0f} s in the future."
            " Correct this deployment's clock, or choose an empty location"
        )
    until_s = clock.monotonic() + max(_WATCH_S, _QUIET_S - age_s)
    while (left_s := until_s - clock.monotonic()) > 0:
        await clock.sleep(min(left_s, context.pace.round_s))
        if await _log_end(archive) != end:
            raise _still_written(archive)
    return end


async def _log_end(archive: BackupStore) -> _LogEnd:
    index = await archive.index()
    mark = (await plan_restore(archive, index)).mark
    return _LogEnd(index.spans[-1].number, mark.lsn, wall_us(mark.time_us))


def _still_written(archive: BackupStore) -> InvalidRequest:
    return InvalidRequest(
        f"cannot take over {archive.url}: its owner is still writing there. Stop that cluster or turn its"
        " backup off, and try again"
    )
