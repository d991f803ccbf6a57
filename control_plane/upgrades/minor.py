"""The rolling restart of a minor upgrade: the readers one at a time, then a switchover.

Each start of an engine uses the requested release, so the instances' reports say what remains to be done.
"""

from functools import partial

from cluster.engines.software import version_key
from cluster.states import Step
from control_plane.state.clusters import cluster_specs, upgrades
from control_plane.state.models.core import Instance
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.state import State
from control_plane.upgrades.context import UpgradeContext, Waiting
from volume.errors import InvalidRequest, VolumeBusy


async def restart_next(context: UpgradeContext, upgrade: Upgrade) -> None:
    """Restart one instance that runs an older minor version, once all instances are available."""
    state, name = await context.metadata.state(), upgrade.cluster
    instances = [each for each in state.instances_of(name) if not each.leaving]
    for instance in instances:
        _check_available(context, instance)
    writer = context.serving_writer(state, name)
    outdated = [each for each in instances if _is_outdated(context, each, upgrade)]
    readers = [each for each in outdated if each != writer]
    if not outdated:
        await context.metadata.change(upgrades.advance, upgrade, step=Step.DONE)
    elif writer in outdated and (upgrade.changes_collation or len(instances) == 1):
        await _restart(context, writer)  # a reader cannot start with another collation than its writer's
    elif readers:
        await _restart(context, readers[0])
    else:
        await context.clusters.failover_of(name).switch_over("", _reason(state, upgrade))


def _check_available(context: UpgradeContext, instance: Instance) -> None:
    report = context.report_of(instance.id)
    if report.failure:
        raise InvalidRequest(f"{instance.id} did not start: {report.failure}")
    if report.shuts_down:
        raise Waiting(f"{instance.id} is {report.state}")
    if report.HasField("upgrade"):
        raise Waiting(f"{instance.id} upgrades the data")
    if not (report.stands_by or (report.serves and report.restarts >= instance.restarts)):
        raise VolumeBusy(f"{instance.id} is not accepting connections yet")


def _is_outdated(context: UpgradeContext, instance: Instance, upgrade: Upgrade) -> bool:
    report = context.report_of(instance.id)
    return report.serves and version_key(report.engine_version) < version_key(upgrade.to_version)


async def _restart(context: UpgradeContext, instance: Instance) -> None:
    await context.controller.change(instance.cluster, partial(cluster_specs.restart_instance, id=instance.id))


def _reason(state: State, upgrade: Upgrade) -> str:
    return f"{upgrades.TERM_REASON} to {state.engine_of(upgrade.cluster).label} {upgrade.to_version}"
