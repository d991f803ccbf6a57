"""Scheduled snapshots and verification of a backup."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from backup.contents import BackupIndex, BaseBackupEntry, ClusterProperties, LogPosition, Span
from backup.restore_plan import plan_snapshot_restore
from backup.snapshots import with_scheduled_snapshot, without_expired_snapshots, without_snapshot
from cluster.scheduling.schedules import Job, Schedule, SnapshotRetention, schedule_key
from cluster.security.roles import Action
from control_plane.auth.actions import action_of
from control_plane.schedules.jobs import backup_jobs
from control_plane.schedules.rules import schedules_in
from control_plane.schedules.scheduler import Scheduler
from control_plane.state.models.core import ApiRecord
from control_plane.state.state import State
from control_plane.state.volumes.backups import backup_schedule, set_backup_schedule
from proto.clusters_pb2 import ChangeClusterRequest
from runtime.loops import cancel_and_wait
from tests.harness.waiting import wait_until_async
from tests.simulation.sim_clock import SimClock
from tests.unit.backup.backed_up_deployment import backed_up
from volume.timeline import EMPTY_TIMELINE

_START = LogPosition(0, 0, EMPTY_TIMELINE, ())
_IDLE = BackupIndex(
    "id", "main", spans=(Span(1, 1, 0, _START, ClusterProperties(0), (BaseBackupEntry("b", 1, 1),)),)
)


def _after(days, keep):
    index = _IDLE
    for day in days:
        time_s = (datetime(2026, 1, 1, 3, tzinfo=UTC) + timedelta(day)).timestamp()
        index = without_expired_snapshots(with_scheduled_snapshot(index, time_s), SnapshotRetention(*keep))
    return index


def _dates(index):
    return " ".join(each.name.removeprefix("scheduled:2026-") for each in index.snapshots)


def test_the_last_snapshot_of_each_day_week_and_month_is_kept():
    # The last day is Wednesday, 15 April.
    assert _dates(_after(range(105), (2, 3, 4))) == "01-31 02-28 03-31 04-05 04-12 04-14 04-15"


def test_downtime_and_a_wrong_clock_expire_no_more_than_one_snapshot():
    assert _dates(_after([0, 1, 2, 300], (3, 0, 0))) == "01-02 01-03 10-28"
    assert _dates(_after([0, 300, 1, 1, 2, 3], (3, 0, 0))) == "01-02 01-03 01-04"


def test_snapshots_that_share_a_base_backup_are_deleted_separately_and_manual_ones_never_expire():
    index = _after([0, 1], (2, 0, 0))
    assert _dates(without_snapshot(index, index.snapshots[0])) == "01-02"
    index = replace(index, snapshots=(replace(index.snapshots[0], name="manual"), *index.snapshots))
    assert _dates(without_expired_snapshots(index, SnapshotRetention(1, 0, 0))) == "manual 01-02"


def test_only_an_administrator_can_schedule_the_jobs_of_a_backup():
    request = ChangeClusterRequest(backup_schedule=[{"job": Job.BACKUP_SNAPSHOT}]).SerializeToString()
    assert action_of("/sixfold.clusters.Clusters/ChangeCluster", request) is Action.ADMINISTER
    key, text = (
        schedule_key("main", "mine"),
        Schedule("mine", Job.BACKUP_SNAPSHOT, "rate(1 day)", 0).to_json(),
    )
    assert not list(schedules_in(State(api_records={key: ApiRecord(key, text, 1, "main")})))


async def _run_now(it, job, **fields):
    metadata = it.world.metadata
    await metadata.change(set_backup_schedule, "main", job, Schedule(job, job, "rate(1 day)", 0, **fields))
    await wait_until_async(lambda: backup_schedule(metadata.known, "main", job).next_s, interval_s=0.5)
    return await it.status()


@backed_up
async def test_the_scheduler_takes_a_snapshot_and_finds_damage(it) -> None:
    await it.enable()
    scheduler = Scheduler(it.world.metadata, backup_jobs(it.backups), SimClock(), it.world.rng)
    running = asyncio.create_task(scheduler.run())
    await it.write(2)
    assert (await _run_now(it, Job.BACKUP_SNAPSHOT, daily=1)).snapshot_schedule.count == 1
    index = await it.archive.index()
    assert (await plan_snapshot_restore(it.archive, index, index.snapshots[0].name)).mark.lsn == it.volume.vdl

    await it.write(1)
    await it.until_caught_up()
    found = (await _run_now(it, Job.BACKUP_VERIFY)).verify_schedule
    assert found.last_s and not found.problems
    for name, problem in (
        (it.store.names("log")[-1], "newest objects"),
        (it.store.names("layers")[0], "layers/"),
    ):
        lost = it.store.stored.pop(name)
        assert problem in (await _run_now(it, Job.BACKUP_VERIFY)).verify_schedule.first_problem
        it.store.stored[name] = lost
    assert not (await it.archive.index()).locks
    await cancel_and_wait(running)
