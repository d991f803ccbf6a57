"""The rules and queries of engine upgrades (models/upgrades.py). Pure.

Each rule returns the next state, or raises InvalidRequest.
"""

from dataclasses import replace
from typing import Any, Final

from cluster import volume_names
from cluster.assignment import UpgradeAssignment
from cluster.engine import EngineName
from cluster.engines.software import OFFERED, parse_version, series_of, version_key
from cluster.phase import PAUSED_PHASES, Phase
from cluster.states import Step
from cluster.writer_term import WriterTerm
from control_plane.state import rules
from control_plane.state.clusters.cluster_specs import check_cluster, check_not_idle
from control_plane.state.clusters.imports import check_no_import
from control_plane.state.clusters.software import request_software
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.state import State
from volume.errors import InvalidRequest, StaleEpoch, VolumeBusy
from volume.ids import VolumeId

ATTEMPTS_MAX: Final = 3
"""How often the data may be upgraded again after the writer's instance was lost."""

TERM_REASON: Final = "upgrade"
"""The first word of the reason of a writer term that ends an upgrade's downtime."""


def upgrade_of(state: State, cluster: str) -> Upgrade | None:
    """Return the cluster's running upgrade, or else its last one."""
    return next((each for each in state.upgrades if each.cluster == cluster and _exists(state, each)), None)


def _exists(state: State, upgrade: Upgrade) -> bool:
    return state.has_volume(upgrade.cluster) and state.record(upgrade.cluster).number == upgrade.number


def is_upgrading(state: State, cluster: str) -> bool:
    return (upgrade := upgrade_of(state, cluster)) is not None and upgrade.is_running


def lineage_of(state: State, cluster: str) -> VolumeId:
    """Return an id of the cluster's history. A backtrack changes it, and an upgrade does not."""
    upgrade, volume = upgrade_of(state, cluster), state.volume(cluster).id
    return upgrade.lineage if upgrade and volume in (upgrade.volume, upgrade.new_volume) else volume


def writer_assignment(state: State, cluster: str) -> UpgradeAssignment | None:
    """Return the work that the writer must do instead of serving clients, if any."""
    upgrade = upgrade_of(state, cluster)
    if upgrade is None or not upgrade.is_offline or state.volume(cluster).id != upgrade.volume:
        return None
    fork = volume_names.upgrading(cluster, upgrade.epoch) if upgrade.step is Step.UPGRADING else ""
    return UpgradeAssignment(upgrade.to_version, upgrade.epoch, fork)


def volume_of_readers(state: State, cluster: str) -> VolumeId:
    """Return the volume that readers serve. They keep the old one until the upgraded writer serves."""
    upgrade, volume = upgrade_of(state, cluster), state.volume(cluster).id
    is_starting = upgrade is not None and upgrade.step is Step.STARTING and upgrade.new_volume == volume
    return upgrade.volume if upgrade and is_starting else volume


def forks_of(state: State, cluster: str) -> list[str]:
    """Return the names of the temporary forks of the cluster's upgrades, the newest first."""
    names = (each.name for each in reversed(state.volumes()))
    return [name for name in names if volume_names.upgraded_cluster(name) == cluster]


def has_work(state: State, upgrade: Upgrade) -> bool:
    """Is the upgrade running, or has it left forks or a clone that must be deleted?"""
    return upgrade.is_running or bool(upgrade.rehearsal or forks_of(state, upgrade.cluster))


def is_cleaning_up(state: State, cluster: str) -> bool:
    return any(it.cluster == cluster and not it.is_running and has_work(state, it) for it in state.upgrades)


def check_versions(engine: EngineName, running: str, wanted: str) -> bool:
    """Return whether this is a major upgrade. Raises InvalidRequest if it is not possible."""
    offered, old, new = OFFERED[engine], series_of(engine, running), series_of(engine, wanted)
    if parse_version(engine, wanted) != wanted:
        raise InvalidRequest(f"{wanted!r} is neither a series nor a release of {engine.label}")
    if old == new and version_key(wanted) <= version_key(running):
        raise InvalidRequest(f"it already runs {engine.label} {running}")
    if version_key(new) < version_key(old):
        raise InvalidRequest(
            f"it runs {engine.label} {running}, and data cannot be downgraded; backtrack to a time before"
            " its upgrade, or load a dump into a new cluster"
        )
    between = [each for each in offered if version_key(old) < version_key(each) < version_key(new)]
    if engine is EngineName.MYSQL and between:
        raise InvalidRequest(f"MySQL cannot skip a release series; upgrade to {between[0]} first")
    return old != new


def check_startable(state: State, cluster: str) -> None:
    """Raise InvalidRequest if no upgrade of the cluster can start now, whatever the versions."""
    check_cluster(state, cluster)
    check_not_idle(state, cluster)
    _check_topology(state, cluster, is_major=False)
    if (last := upgrade_of(state, cluster)) and last.is_running:
        raise InvalidRequest(f"its upgrade to {last.to_version} is still running; see `sixfold status`")


def begin(
    state: State, cluster: str, running: str, wanted: str, now_s: float, *, dry_run: bool, rehearses: bool
) -> State:
    """Start an upgrade from the release that the writer runs. This also forgets those of deleted clusters."""
    check_startable(state, cluster)
    if is_cleaning_up(state, cluster):
        raise VolumeBusy(f"the last upgrade of {cluster} is still deleting its copies; try again")
    is_major = check_versions(state.engine_of(cluster), running, wanted)
    _check_topology(state, cluster, is_major=is_major)
    if is_major:
        check_no_import(state, cluster)
    record = state.record(cluster)
    upgrade = Upgrade(
        cluster,
        running,
        wanted,
        is_major,
        record.volume.id,
        lineage_of(state, cluster),
        record.number,
        now_s,
        dry_run=dry_run,
        rehearses=rehearses and is_major,
    )
    kept = tuple(each for each in state.upgrades if _exists(state, each) or has_work(state, each))
    return _put(replace(state, upgrades=kept), upgrade)


def _check_topology(state: State, cluster: str, *, is_major: bool) -> None:
    if state.is_multi_writer(cluster):
        raise InvalidRequest(
            "it is a multi-writer cluster; `sixfold clone NEW --upgrade VERSION` creates an upgraded"
            " single-writer copy"
        )
    if is_major and ((region := state.region_state(cluster)).others or region.follows):
        raise InvalidRequest(
            "it is a region of a global database, and regions cannot replicate across major versions; detach"
            " the secondary regions with `sixfold regions remove`, upgrade, and add new ones with `sixfold regions follow`"
        )


def interruption(state: State, upgrade: Upgrade) -> str:
    """Return what has happened to the cluster that ends its upgrade; empty if nothing has."""
    name = upgrade.cluster
    if not _exists(state, upgrade) or state.phase(name) is Phase.DELETING:
        return "the cluster was deleted"
    if state.volume(name).id != (upgrade.new_volume or upgrade.volume):
        return "the cluster was backtracked"
    if state.phase(name) not in (Phase.RUNNING, Phase.RESTARTING, *PAUSED_PHASES):
        return "the cluster was stopped"
    return "" if state.instances_of(name) else "the cluster's last instance was removed"


def advance(state: State, upgrade: Upgrade, /, **fields: Any) -> State:
    """Change an upgrade. Raises StaleEpoch if it has changed since the caller has read it."""
    if upgrade not in state.upgrades:
        raise StaleEpoch(f"the upgrade of {upgrade.cluster} has changed meanwhile")
    return _put(state, replace(upgrade, **fields))


def stop_writer(state: State, upgrade: Upgrade, now_s: float) -> State:
    _check_topology(state, upgrade.cluster, is_major=True)
    return advance(state, upgrade, step=Step.STOPPING, stopped_s=now_s)


def begin_attempt(state: State, upgrade: Upgrade, epoch: int) -> State:
    """Record the epoch that has fenced the volume. The fork for this attempt is created afterwards."""
    if upgrade.attempts >= ATTEMPTS_MAX:
        raise InvalidRequest(f"the writer's instance was lost in each of {ATTEMPTS_MAX} attempts")
    return advance(state, upgrade, step=Step.STOPPING, epoch=epoch, attempts=upgrade.attempts + 1)


def switch(state: State, upgrade: Upgrade, result: str, now_s: float) -> State:
    """Replace the cluster's volume with the fork `result`, which holds the upgraded data.

    Raises StaleEpoch if anybody has opened the volume since it was fenced, because the fork could then lack commits.
    """
    name, old = upgrade.cluster, state.record(upgrade.cluster)
    if (old.volume.id, old.volume.epoch) != (upgrade.volume, upgrade.epoch):
        raise StaleEpoch(f"{name} was opened again during its upgrade")
    _check_topology(state, name, is_major=True)
    new_volume = state.volume(result).id
    state = advance(state, upgrade, step=Step.STARTING, new_volume=new_volume, switched_s=now_s)
    state = rules.replace_volume(state, name, result, volume_names.retired(name, now_s), now_s)
    # No commit was undone, so the engine keeps its subscriptions and replicas, and begins no new history. The
    # next backtrack must still avoid the old volume's history numbers.
    history = max(old.history, old.histories_used)
    new = replace(state.record(name), histories_used=0, history=history, before=None)
    state = replace(state, records={**state.records, new_volume: new})
    return _resume_writer(state, upgrade, f"to {old.volume.engine.label} {upgrade.to_version}")


def request_release(state: State, upgrade: Upgrade) -> State:
    """Make every start of an engine use the new minor release."""
    before = state.spec(upgrade.cluster).software.version
    state = advance(state, upgrade, step=Step.RESTARTING, requested_before=before)
    return _request_version(state, upgrade.cluster, upgrade.to_version)


def fail(state: State, upgrade: Upgrade, problem: str) -> State:
    """End an upgrade. If its writer was stopped, it serves the old volume again."""
    was_offline = writer_assignment(state, upgrade.cluster) is not None
    state = advance(state, upgrade, step=Step.FAILED, problem=problem)
    if upgrade.step is Step.RESTARTING and _exists(state, upgrade):
        return _request_version(state, upgrade.cluster, upgrade.requested_before)
    return _resume_writer(state, upgrade, f"to {upgrade.to_version} failed") if was_offline else state


def cancel(state: State, cluster: str) -> State:
    upgrade = upgrade_of(state, cluster)
    if upgrade is None or not upgrade.is_running:
        raise InvalidRequest(f"no upgrade of {cluster} is running")
    if upgrade.step is Step.STARTING:
        raise InvalidRequest(
            f"{cluster} has already switched to {upgrade.to_version}; backtrack to undo that"
        )
    return fail(state, upgrade, "it was cancelled")


def _request_version(state: State, cluster: str, version: str) -> State:
    return request_software(state, cluster, replace(state.spec(cluster).software, version=version))


def _resume_writer(state: State, upgrade: Upgrade, outcome: str) -> State:
    """Begin a new term for the same writer, so that a delayed assignment cannot stop it again."""
    last = state.writer_terms(upgrade.cluster)[0]
    assert upgrade.stopped_s is not None
    term = WriterTerm(last.term + 1, last.writer, f"{TERM_REASON} {outcome}", upgrade.stopped_s, planned=True)
    return rules.promote(state, upgrade.cluster, term)


def _put(state: State, upgrade: Upgrade) -> State:
    others = (each for each in state.upgrades if each.cluster != upgrade.cluster)
    return replace(state, upgrades=(*others, upgrade))
