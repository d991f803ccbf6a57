"""The steps of a major upgrade.

The cluster keeps its volume while the writer's instance upgrades a fork of it. The cluster then switches to a fork of
that fork, whose history begins with the finished upgrade. So no point in time of the cluster, and no part of its
backup, contains half-upgraded data, and a failure only has to delete the forks.

An interrupted attempt is discarded, because pg_upgrade cannot resume. The rehearsal is the same upgrade on a
clone, because `pg_upgrade --check` misses failures in the restore of the schema. A clone has no replication
slots, so the writer also checks its own database.

The switch requires that the volume still has the epoch that fenced its writers, so the fork lacks no commit. The
control plane never switches back by itself, because a new writer may have acknowledged commits by then.
"""

from contextlib import suppress
from functools import partial
from typing import Final

from cluster import volume_names
from cluster.states import Step
from control_plane.machines.operations import ClusterStartOptions
from control_plane.state import rules
from control_plane.state.clusters import cluster_specs, upgrades
from control_plane.state.clusters.isolation import isolate_copy
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.state import State
from control_plane.state.volumes.ways_back import FencedLog, record_departure
from control_plane.upgrades.context import UpgradeContext, Waiting
from volume.errors import InvalidRequest, VolumeBusy, VolumeError
from volume.ids import Epoch

_REHEARSAL_TTL_S: Final = 7 * 24 * 3600
"""The controller deletes the clone itself. This covers a rollback to a release that does not."""

_CHECKPOINT_S: Final = 60.0
_NAME_PREFIX_MAX: Final = 32


async def rehearse(context: UpgradeContext, upgrade: Upgrade) -> None:
    """Upgrade a temporary clone with these same steps, and then stop the writer."""
    state = await context.metadata.state()
    if upgrade.rehearsal_s is not None:
        return await (delete_rehearsal if upgrade.rehearsal else stop_writer)(context, upgrade)
    if not state.has_volume(upgrade.rehearsal):
        return await _create_clone(context, state, upgrade)
    trial = upgrades.upgrade_of(state, upgrade.rehearsal)
    if trial is None:
        return await _start_trial(context, state, upgrade)
    if trial.step is Step.FAILED:
        raise InvalidRequest(f"the rehearsal failed: {trial.problem}")
    if trial.is_running:
        raise Waiting(f"the clone {upgrade.rehearsal} is {trial.step}")
    await context.metadata.change(upgrades.advance, upgrade, rehearsal_s=trial.downtime_s)


async def _create_clone(context: UpgradeContext, state: State, upgrade: Upgrade) -> None:
    name = f"{upgrade.cluster[:_NAME_PREFIX_MAX]}-rehearsal-{state.highest_volume_id + 1}"

    def finish(state: State) -> State:
        state = cluster_specs.set_ttl(isolate_copy(state, name), name, _REHEARSAL_TTL_S, context.clock.now())
        return upgrades.advance(state, upgrade, rehearsal=name)

    await context.clusters.create(upgrade.cluster, name, None, ClusterStartOptions(finish=finish))


async def _start_trial(context: UpgradeContext, state: State, upgrade: Upgrade) -> None:
    clone = upgrade.rehearsal
    for instance in state.instances_of(clone):
        report = context.report_of(instance.id)
        if report.failure:
            raise InvalidRequest(f"the rehearsal's clone did not start: {report.failure}")
        if report.state and not report.serves:
            raise Waiting(f"the clone {clone} starts")
    running = context.report_of(context.serving_writer(state, clone).id).engine_version
    begin = partial(upgrades.begin, dry_run=False, rehearses=False)
    await context.metadata.change(begin, clone, running, upgrade.to_version, context.clock.now())


async def delete_rehearsal(context: UpgradeContext, upgrade: Upgrade) -> None:
    """Delete the clone, and then forget its name, which a user's cluster may get later."""
    if (await context.metadata.state()).has_volume(upgrade.rehearsal):
        try:
            await context.clusters.delete(upgrade.rehearsal)
        except InvalidRequest as error:  # one of its own forks is still being created
            raise VolumeBusy(str(error)) from error
    await context.metadata.change(upgrades.advance, upgrade, rehearsal="")


async def stop_writer(context: UpgradeContext, upgrade: Upgrade) -> None:
    """Check once more, make the gateways hold their clients, and tell the writer to stop. A dry run ends here."""
    if upgrade.dry_run:
        await context.metadata.change(upgrades.advance, upgrade, step=Step.DONE)
        return
    writer = context.serving_writer(await context.metadata.state(), upgrade.cluster)
    with suppress(VolumeError):  # the checkpoint only shortens the shutdown
        await context.rpc_clients.checkpoint(writer.address, _CHECKPOINT_S)
    await context.check_writer(upgrade)
    async with context.clusters.holding_clients(upgrade.cluster):
        await context.metadata.change(upgrades.stop_writer, upgrade, context.clock.now())


async def upgrade_fork(context: UpgradeContext, upgrade: Upgrade) -> None:
    """Fork the fenced volume, wait until the writer's instance has upgraded the fork, and switch to the result.

    An instance that has restarted, or was promoted, fences the volume with a new epoch and gets a new fork.
    """
    state, name = await context.metadata.state(), upgrade.cluster
    report = context.report_of(writer := state.writer_of(name))
    progress, fork = report.upgrade_progress, volume_names.upgrading(name, upgrade.epoch)
    if report.shuts_down:
        raise Waiting(f"{writer} is {report.state}")
    if (progress.volume, progress.epoch) != (upgrade.volume, state.volume(name).epoch):
        raise VolumeBusy(f"{writer} has not stopped its engine yet")
    if progress.epoch != upgrade.epoch:
        await context.metadata.change(upgrades.begin_attempt, upgrade, progress.epoch)
    elif upgrade.step is Step.STOPPING:
        await _fork(context, name, fork)
        await context.metadata.change(upgrades.advance, upgrade, step=Step.UPGRADING)
    elif progress.problem:
        raise InvalidRequest(progress.problem)
    elif progress.is_done:
        await _fork(context, fork, result := volume_names.upgrading(name, upgrade.epoch, is_result=True))
        last = await context.clusters.forks.find(name, None)
        fenced = FencedLog(Epoch(upgrade.epoch), last.point.lsn, last.time_us)
        async with context.clusters.departures.leaving(name, fenced=fenced) as departure:
            await context.metadata.change(
                lambda now: upgrades.switch(
                    record_departure(now, departure), upgrade, result, departure.until_s
                )
            )
    else:
        raise Waiting(f"{writer} upgrades the data")
    context.clusters.wake()


async def _fork(context: UpgradeContext, source: str, name: str) -> None:
    if (await context.metadata.state()).has_volume(name):  # its creation was interrupted
        await context.metadata.change(rules.delete_volume, name)
    await context.clusters.forks.fork(source, name)


async def await_writer(context: UpgradeContext, upgrade: Upgrade) -> None:
    """Finish once a writer serves the new volume.

    A failure does not switch back: a writer may have acknowledged commits without the control plane knowing.
    """
    state = await context.metadata.state()
    term = state.writer_terms(upgrade.cluster)[0]
    if term.served_at_s is None:
        if failure := context.report_of(term.writer).failure:
            raise InvalidRequest(f"{term.writer} did not start on the upgraded data: {failure}")
        raise Waiting(f"{term.writer} starts on the upgraded data")
    assert upgrade.stopped_s is not None
    downtime_s = term.served_at_s - upgrade.stopped_s
    await context.metadata.change(upgrades.advance, upgrade, step=Step.DONE, downtime_s=downtime_s)
    context.clusters.wake()
