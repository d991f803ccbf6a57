"""The event log of clusters, instances and snapshots. Pure.

Events are derived from each change of the state, and stored in the same transaction. So no event is missing,
whoever made the change. Only warnings, which say that a deadline has led to a weaker result, are added explicitly.
"""

from collections.abc import Collection, Hashable, Iterator, Mapping
from dataclasses import replace
from itertools import chain
from typing import Final

from cluster.faults import FAULT_CATEGORY, FaultKind
from cluster.processes import LOOPBACK, WARNING_CATEGORY
from cluster.states import Step
from control_plane.state.clusters.upgrades import TERM_REASON
from control_plane.state.models.core import Event, Instance
from control_plane.state.models.machines import Machine
from control_plane.state.models.upgrades import Upgrade
from control_plane.state.region_events import region_events
from control_plane.state.state import State, VolumeRecord
from control_plane.state.subscriptions import with_event_regions
from volume.ids import MAIN_VOLUME

EVENTS_KEPT: Final = 1000
_CHANGE: Final = "configuration change"

_EventText = Iterator[tuple[str, str]]
"""Categories and messages."""


def with_events(old: State, new: State, now_s: float) -> State:
    """Return the new state with the events that led to it. New volumes get their creation time."""
    if created := new.records.keys() - old.records.keys():
        dated = {id: _dated(new.records[id], now_s) for id in created}
        new = replace(new, records={**new.records, **dated})
    return with_event_regions(old, _appended(new, list(_events(old, new, now_s))))


def with_warning(state: State, cluster: str, time_s: float, message: str) -> State:
    return _appended(state, [Event(time_s, "cluster", cluster, WARNING_CATEGORY, message)])


def with_notification(state: State, cluster: str, time_s: float, message: str) -> State:
    return _appended(state, [Event(time_s, "cluster", cluster, "notification", message)])


def with_process_warnings(state: State, reported: Collection[tuple[str, float, str]]) -> State:
    """Add warnings, each with its process and time. Reports repeat them, so those that the log has or had are skipped."""
    if not reported:
        return state
    known = {(each.time_s, each.message) for each in warnings_in(state)}
    oldest_s = min(it.time_s for it in state.events.values()) if len(state.events) >= EVENTS_KEPT else 0.0
    clusters = {each.id: each.cluster for each in state.instances}
    for id, time_s, message in reported:
        if time_s > oldest_s and (time_s, message) not in known:
            known.add((time_s, message))
            state = with_warning(state, clusters.get(id, MAIN_VOLUME), time_s, message)
    return state


def warnings_in(state: State) -> list[Event]:
    return [each for each in state.events.values() if each.category == WARNING_CATEGORY]


def _appended(state: State, found: list[Event]) -> State:
    if not found:
        return state
    events = [*state.events.items(), *enumerate(found, max(state.events, default=0) + 1)]
    return replace(state, events=dict(events[-EVENTS_KEPT:]))


def _dated(record: VolumeRecord, now_s: float) -> VolumeRecord:
    return replace(record, spec=replace(record.spec, created_s=now_s))


def _events(old: State, new: State, now_s: float) -> Iterator[Event]:
    before, after = old.named(), new.named()
    renamed = _renamed({it: before[it].volume.id for it in before}, {it: after[it].volume.id for it in after})
    yield from (
        Event(now_s, "cluster", it, "notification", f"The cluster was renamed from {was}")
        for was, it in renamed.items()
    )
    for name in before | after:
        if before.get(name) is not after.get(name) and name not in (*renamed, *renamed.values()):
            kind = "cluster" if old.is_cluster(name) or new.is_cluster(name) else "snapshot"
            if name not in before:
                texts = _of_creation(kind, new.source_of(name))
            elif name not in after:
                texts = _of_deletion(kind, before[name], now_s)
            else:
                texts = chain(
                    _of_writer(new, before[name], after[name]), _of_cluster(before[name], after[name])
                )
            # The members of a multi-writer cluster join and leave without a failover.
            if new.is_multi_writer(name):
                texts = (each for each in texts if each[0] != "failover")
            yield from (Event(now_s, kind, name, *each) for each in texts)
    for name, region_state in ((MAIN_VOLUME, new.main_region_state), *new.region_states):
        texts = region_events(old.region_state(name), region_state)
        yield from (Event(now_s, "cluster", name, *each) for each in texts)
    yield from _instance_events(old, new, now_s)
    known = {each.name: each for each in old.machines}
    for machine in new.machines:  # AWS's events have no machines, so these belong to `main`
        if message := _of_machine(known.get(machine.name), machine):
            yield Event(now_s, "cluster", MAIN_VOLUME, _CHANGE, f"The machine {machine.name} {message}")


def _instance_events(old: State, new: State, now_s: float) -> Iterator[Event]:
    steps = {(each.cluster, each.started_s): each.step for each in old.upgrades}
    for upgrade in new.upgrades:
        if message := _of_upgrade(steps.get((upgrade.cluster, upgrade.started_s)), upgrade):
            yield Event(now_s, "cluster", upgrade.cluster, "maintenance", message)
    earlier, later = ({each.id: each for each in state.instances} for state in (old, new))
    renamed = _renamed(
        *({id: (it.cluster, it.address) for id, it in each.items()} for each in (earlier, later))
    )
    for id in earlier | later:
        if id in renamed:
            yield Event(now_s, "instance", renamed[id], "notification", f"The instance was renamed from {id}")
        elif id not in renamed.values():
            yield from (
                Event(now_s, "instance", id, *each) for each in _of_instance(earlier.get(id), later.get(id))
            )


def _renamed(before: Mapping[str, Hashable], after: Mapping[str, Hashable]) -> dict[str, str]:
    """Map old names to new ones. The arguments map each name to what identifies its resource."""
    added = {after[name]: name for name in after.keys() - before.keys()}
    return {name: added[before[name]] for name in before.keys() - after.keys() if before[name] in added}


def _of_upgrade(before: Step | None, now: Upgrade) -> str:
    what = f"{'a dry run of ' if now.dry_run else ''}the upgrade from {now.from_version} to {now.to_version}"
    if before is None:
        return f"Started {what}"
    if before is now.step or now.is_running:
        return ""
    return f"Completed {what}" if now.step is Step.DONE else f"Aborted {what}: {now.problem}"


def _of_machine(old: Machine | None, new: Machine) -> str:
    if not new.arrived:
        return ""
    if not (old and old.arrived):
        return f"has joined {new.az}, at {new.host}"
    if new.removed != old.removed:
        return "was removed"
    return "begins to leave" if new.leaving != old.leaving else ""


def _of_creation(kind: str, source: str) -> _EventText:
    yield "creation", f"The {kind} was created from {source}" if source else f"The {kind} was created"


def _of_deletion(kind: str, record: VolumeRecord, now_s: float) -> _EventText:
    why = ": its time to live was over" if 0 < record.spec.expires_s <= now_s else ""
    yield "deletion", f"The {kind} was deleted{why}"


def _of_cluster(old: VolumeRecord, new: VolumeRecord) -> _EventText:
    was, now = old.spec, new.spec
    if was.stopped != now.stopped:
        yield "availability", f"The cluster was {'stopped' if now.stopped else 'started'}"
    elif was.paused != now.paused:
        yield (
            "availability",
            "The cluster was paused" if now.paused else f"The cluster was woken by {now.woken_by}",
        )
    for fault in was.faults:
        if fault not in now.faults and fault.kind is not FaultKind.CRASH:
            yield FAULT_CATEGORY, f"Removed the fault: {fault}"
    for fault in now.faults:
        if fault not in was.faults:
            duration = "" if fault.kind is FaultKind.CRASH else f" for {fault.duration_s:g} s"
            yield FAULT_CATEGORY, f"Injected a fault{duration}: {fault}"
    if was.scaled_s != now.scaled_s:
        yield "notification", now.scaled_how
    for what, before, after in (
        ("scaling of readers was", was.scaling, now.scaling),
        ("settings were", was.options.settings, now.options.settings),
        ("admin's password was", was.options.admin, now.options.admin),
        ("use of IAM tokens was", was.options.tokens, now.options.tokens),
        ("time to live was", was.expires_s, now.expires_s),
        ("capacity was", was.capacity, now.capacity),
        ("deletion protection was", was.deletion_protection, now.deletion_protection),
        ("port was", was.port, now.port),
        ("window was", old.volume.window_s, new.volume.window_s),
    ):
        if before != after:
            yield _CHANGE, f"The {what} changed"


def _of_writer(state: State, old: VolumeRecord, new: VolumeRecord) -> _EventText:
    if not (old.writer_terms and new.writer_terms) or new.writer_terms[0].term == 1:
        return
    was, now = old.writer_terms[0], new.writer_terms[0]
    if now.reason.startswith(f"{TERM_REASON} ") and was.writer == now.writer:
        return
    if now.reason.startswith("backtrack"):
        if was.term != now.term:
            yield "backtrack", f"Started a {now.reason}"
    elif was.term != now.term:
        zones = {each.id: each.az for each in state.instances}
        zone = zones.get(now.writer)
        within = f" within {zone}" if zone and zone == zones.get(was.writer) else ""
        yield "failover", f"Started a failover{within} to {now.writer}: {now.reason}"
    elif was.served_at_s is None and now.served_at_s is not None:
        yield "failover", f"Completed the failover to {now.writer} in {now.served_at_s - now.lost_at_s:.1f} s"


def _of_instance(old: Instance | None, new: Instance | None) -> _EventText:
    if old and new:
        if old.is_new and not new.is_new:
            yield "availability", "The instance answers clients"
        if old.restarts != new.restarts:
            yield "availability", "The instance restarts"
        if old.machine != new.machine and old.machine not in ("", LOOPBACK) and new.machine:
            yield _CHANGE, f"The instance was moved from {old.machine} to {new.machine}"
        if old.tier != new.tier:
            yield _CHANGE, f"The tier was changed to {new.tier}"
    elif new:
        yield "creation", f"The instance was created in {new.cluster}"
    elif old:
        yield "deletion", f"The instance was deleted from {old.cluster}"
