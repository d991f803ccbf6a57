"""Translates between a machine's cluster.json and the messages of proto/machines.proto. Pure."""

from collections.abc import Iterable
from dataclasses import replace

from cluster.deployment_spec import DeploymentSpec, ProcessSpec, Stage
from cluster.engine import parse_engine_name
from cluster.processes import DesiredState, ProcessStatus
from proto import machines_pb2 as pb
from proto.instance_pb2 import ProcessWarning
from volume.ids import MAIN_VOLUME


def running_of(processes: Iterable[ProcessStatus]) -> list[pb.Running]:
    names = set(pb.Running.DESCRIPTOR.fields_by_name) - {"warnings"}
    return [
        pb.Running(
            **{name: getattr(each, name) for name in names},
            warnings=[ProcessWarning(time_s=time_s, message=message) for time_s, message in each.warnings],
        )
        for each in processes
    ]


def settings_of(spec: DeploymentSpec) -> pb.Settings:
    """Return the settings that `sixfold up` can change."""
    return pb.Settings(
        engine_settings=spec.settings, local_cache_mib=spec.local_cache_mib, read_zones=spec.read_zones
    )


def with_settings(spec: DeploymentSpec, settings: pb.Settings) -> DeploymentSpec:
    return replace(
        spec,
        name=settings.name,
        segment_size=settings.segment_size,
        base_port=settings.base_port,
        endpoint=spec.machine.at(settings.base_port) if spec.machine else spec.endpoint,
        engine=parse_engine_name(settings.engine),
        settings=tuple(settings.engine_settings),
        locale=settings.locale,
        read_zones=settings.read_zones,
        copies=settings.copies or spec.copies,
        local_cache_mib=settings.local_cache_mib if settings.HasField("local_cache_mib") else None,
    )


def with_assignment(spec: DeploymentSpec, assignment: pb.ReportReply) -> DeploymentSpec:
    """Return the machine's cluster.json with an assignment of the control plane applied."""
    before = {each.id: each for each in spec.processes}
    assigned = {
        it.id: _with_local_fields(_process_from(it), before.get(it.id), spec) for it in assignment.process
    }
    # The order of the instances determines the ports of a multi-writer cluster.
    kept = tuple(assigned.pop(id) for id in before if id in assigned)
    spec = replace(with_settings(spec, assignment.settings), processes=kept)
    for each in assigned.values():
        spec = spec.with_process(each)
    return spec.with_machine(stage=Stage.MEMBER) if spec.machine else spec


def _process_from(assigned: pb.Process) -> ProcessSpec:
    fields = {each.name: getattr(assigned, each.name) for each in assigned.DESCRIPTOR.fields}
    fields |= {"wanted": DesiredState(assigned.wanted), "engine": parse_engine_name(assigned.engine)}
    return replace(ProcessSpec(**fields), cluster=assigned.cluster or MAIN_VOLUME)


def _with_local_fields(
    assigned: ProcessSpec, before: ProcessSpec | None, spec: DeploymentSpec
) -> ProcessSpec:
    """Complete an assigned process with what only the machine knows.

    That is its options, the API's address, the metrics port of a process that stays at its address, and a
    kill or freeze that the metadata does not have.
    """
    if before is None:
        return assigned
    keeps_fault = assigned.role in ("control", "etcd") or assigned.id in spec.unreported
    is_faulty = keeps_fault and DesiredState.STOPPED not in (assigned.wanted, before.wanted)
    return replace(
        assigned,
        options=before.options,
        address=before.address if assigned.role == "api" else assigned.address,
        metrics=before.metrics if before.address == assigned.address else assigned.metrics,
        wanted=before.wanted if is_faulty else assigned.wanted,
    )


def processes_to_stop(before: DeploymentSpec, after: DeploymentSpec) -> list[str]:
    """Return the processes that are removed, are stopped, or need another command line."""
    kept = {each.id: each for each in after.processes if each.wanted is not DesiredState.STOPPED}
    return [each.id for each in before.processes if each.id not in kept or not _is_same(each, kept[each.id])]


def _is_same(one: ProcessSpec, other: ProcessSpec) -> bool:
    """Is the command line unchanged?

    A control plane's addresses come from its machine, not from cluster.json.
    """
    names = ("address", "metrics", "sql", "cluster", "engine", "options")
    return one.role == "control" or all(getattr(one, name) == getattr(other, name) for name in names)
