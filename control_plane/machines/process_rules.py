"""Derives each machine's desired processes from the metadata, and applies operators' overrides. Pure."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from cluster.deployment_spec import ProcessSpec
from cluster.phase import Phase
from cluster.processes import LOOPBACK, DesiredState
from cluster.routing.endpoint import WRITER_ENDPOINT
from cluster.routing.ports import API_PORT, CONTROL_PORT, ETCD_PORT, READER_PORT
from control_plane.machines.placement_rules import metrics_of
from control_plane.machines.rebalance_rules import instances_to_move
from control_plane.state.models.core import Instance
from control_plane.state.models.machines import ProcessOverride
from control_plane.state.state import State
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME

_WITH_FAULTS: Final = ("storage", "instance", "endpoints", "api")
"""The roles that the control plane can kill and freeze. It could not undo either for itself."""


def processes_of(state: State, name: str) -> list[ProcessSpec]:
    machine = state.machine(name)
    if machine.removed:
        return []
    found = []
    if machine.runs_control:
        address = machine.at(CONTROL_PORT)
        found.append(ProcessSpec("control", "control", "", address, metrics_of(machine, address)))
    if state.etcd.etcd_member_of(name):
        found.append(ProcessSpec("etcd", "etcd", "", machine.at(ETCD_PORT), ""))
    found += [
        ProcessSpec(each.id, "storage", each.az, each.address, metrics_of(machine, each.address))
        for each in state.nodes
        if each.machine == name
    ]
    found.append(ProcessSpec("endpoints", "endpoints", "", machine.at(READER_PORT), ""))
    found.append(ProcessSpec("api", "api", "", machine.at(API_PORT), ""))
    encrypted = {each.name for each in state.volumes() if each.encrypted}
    endpoints = {it.cluster: it.address for it in state.endpoints if it.name == WRITER_ENDPOINT}
    has_endpoint = endpoints.keys() - {MAIN_VOLUME} if name == LOOPBACK else ()
    found += [
        ProcessSpec(
            each.id,
            "instance",
            each.az,
            each.address,
            metrics_of(machine, each.address),
            each.sql,
            tier=each.tier,
            cluster=each.cluster,
            engine=each.engine,
            wanted=_desired_state(state, each),
            endpoint=endpoints[each.cluster] if each.cluster in has_endpoint else "",
            encrypted=each.cluster in encrypted,
        )
        for each in state.instances
        if each.machine == name
    ]
    holds = {each.process: each.wanted for each in state.overrides}
    return [
        replace(each, wanted=holds.get(full_name(each, name), each.wanted))
        if each.wanted is DesiredState.RUNNING
        else each
        for each in found
    ]


def _desired_state(state: State, instance: Instance) -> DesiredState:
    if (phase := state.phase(instance.cluster)) is Phase.DELETING:
        return DesiredState.KILLED  # nothing needs its final checkpoint
    return DesiredState.RUNNING if phase is Phase.RUNNING and not instance.leaving else DesiredState.STOPPED


def full_name(process: ProcessSpec, machine: str) -> str:
    """Return a name that is unique in the deployment."""
    is_unique = machine == LOOPBACK or process.role in ("storage", "instance")
    return process.id if is_unique else f"{process.id}@{machine}"


def targets_of(state: State, target: str) -> dict[str, str]:
    """Resolve the name of a process, a zone or a machine to processes, each mapped to its machine."""
    found, names = {}, set[str]()
    for machine in state.managed_machines():
        for each in processes_of(state, machine.name):
            id = full_name(each, machine.name)
            own = {id, each.id, each.az, machine.name} - {"", LOOPBACK} if each.role in _WITH_FAULTS else ()
            names.update(own)
            if each.wanted is not DesiredState.STOPPED and target in own:
                found[id] = machine.name
            elif each.wanted is DesiredState.STOPPED and id == target:
                raise InvalidRequest(
                    f"{id} is stopped: it is being moved or removed, or its cluster is stopped or paused"
                    f" (`sixfold clusters start {each.cluster}`)"
                )
    if not found:
        raise InvalidRequest(
            f"no process, machine or zone is named {target[:80]!r}; choose one of {', '.join(sorted(names))}"
        )
    return found


def hold(state: State, ids: Collection[str], wanted: DesiredState) -> State:
    kept = [each for each in state.overrides if each.process not in ids]
    added = [ProcessOverride(id, wanted) for id in sorted(ids) if wanted is not DesiredState.RUNNING]
    return replace(state, overrides=(*kept, *added))


def record_faults(state: State, machine: str, wanted: Mapping[str, str], *, clears_others: bool) -> State:
    """Record the desired states that commands on this machine have set, by process."""
    for each in processes_of(state, machine):
        new = wanted.get(each.id, DesiredState.RUNNING if clears_others else each.wanted)
        if each.role in _WITH_FAULTS and each.wanted not in (new, DesiredState.STOPPED):
            state = hold(state, [full_name(each, machine)], DesiredState(new))
    return state


def without_stale_overrides(state: State) -> State:
    """Remove the overrides of removed processes, stopped clusters and cancelled moves."""
    if not state.overrides:
        return state
    known = {each.id for each in state.instances if state.spec(each.cluster).runs}
    for name in (each.name for each in state.managed_machines()):
        known |= {full_name(it, name) for it in processes_of(state, name) if it.role != "instance"}
    moving = {each.id for each in instances_to_move(state)}
    kept = tuple(
        it for it in state.overrides if it.process in (moving if it.wanted is DesiredState.STOPPED else known)
    )
    return state if kept == state.overrides else replace(state, overrides=kept)
