"""Derives each machine's desired processes from the metadata, and applies operators' overrides. Pure."""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from cluster.processes import DesiredState
from cluster.routing.ports import API_PORT, CONTROL_PORT, ETCD_PORT, READER_PORT
from control_plane.machines.placement_rules import metrics_of
from control_plane.state.models.machines import ProcessOverride
from control_plane.state.state import State
from launcher.data_directory import ProcessSpec
from volume.errors import InvalidRequest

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
            wanted=DesiredState.RUNNING
            if state.spec(each.cluster).runs and not each.leaving
            else DesiredState.STOPPED,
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


def managed_ids(state: State) -> set[str]:
    """Return the storage nodes and instances that run on a machine, and are not managed externally."""
    return {it.id for it in state.nodes if it.machine} | {it.id for it in state.instances if it.machine}


def full_name(process: ProcessSpec, machine: str) -> str:
    """Return a name that is unique in the deployment."""
    return process.id if process.role in ("storage", "instance") else f"{process.id}@{machine}"


def targets_of(state: State, target: str) -> dict[str, str]:
    """Resolve the name of a process, a zone or a machine to processes, each mapped to its machine."""
    found = {}
    for machine in state.present_machines():
        for each in processes_of(state, machine.name):
            id = full_name(each, machine.name)
            if each.wanted is DesiredState.STOPPED:
                if id == target:
                    raise InvalidRequest(
                        f"{id} is stopped: it is being moved or removed, or its cluster is stopped"
                        f" (`sixfold clusters start {each.cluster}`)"
                    )
            elif target and target in (id, each.id, each.az, machine.name) and each.role in _WITH_FAULTS:
                found[id] = machine.name
    if not found:
        raise InvalidRequest(f"no process, machine or zone of this deployment is named {target[:80]!r}")
    return found


def hold(state: State, ids: Collection[str], wanted: DesiredState) -> State:
    kept = [each for each in state.overrides if each.process not in ids]
    added = [ProcessOverride(id, wanted) for id in sorted(ids) if wanted is not DesiredState.RUNNING]
    return replace(state, overrides=(*kept, *added))


def release(state: State, machine: str) -> State:
    """Clear the overrides of the processes that operators have killed or frozen on this machine."""
    faulty = (
        each
        for each in processes_of(state, machine)
        if each.wanted in (DesiredState.KILLED, DesiredState.PAUSED)
    )
    return hold(state, {full_name(each, machine) for each in faulty}, DesiredState.RUNNING)
