"""Bootstraps the metadata from the control plane's command line and from cluster.json."""

from dataclasses import replace
from typing import NamedTuple

from cluster.endpoint import READER_ENDPOINT, Endpoint
from cluster.engine import EngineName
from control_plane.config import Config, instance_of
from control_plane.machines.join_rules import found
from control_plane.machines.loopback import endpoints_at
from control_plane.metadata.metadata import Metadata
from control_plane.state import rules
from control_plane.state.cluster_specs import as_configured, move_to_port
from control_plane.state.machine_model import Machine, SharedSettings
from control_plane.state.model import Node, NodeId
from control_plane.state.multi_writer import put_members
from control_plane.state.rules import put_endpoints
from control_plane.state.state import State
from launcher.data_directory import DataDirectory, DeploymentSpec
from runtime.addresses import host_and_port
from runtime.clock import RealClock
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


class BootstrapInfo(NamedTuple):
    """The deployment's name, and the segment size and engine of `main`."""

    name: str
    segment_size: int
    engine: EngineName


async def record_processes(config: Config, metadata: Metadata) -> BootstrapInfo:
    if config.machine is None:
        folder = DataDirectory(config.local_cluster) if config.local_cluster else None
        return await _record_processes(config, folder, metadata)
    if not (await metadata.state()).machines:
        await _record_first_machine(config, DataDirectory(config.machine), metadata)
    shared = (await metadata.state()).shared
    return BootstrapInfo(shared.name, shared.segment_size, shared.engine)


async def _record_first_machine(config: Config, folder: DataDirectory, metadata: Metadata) -> None:
    """Record the first machine. cluster.json still has loopback addresses; from now on it is only a copy."""
    if not config.first_machine:
        raise InvalidRequest("the metadata lists no machine, and this is not the deployment's first machine")
    (name, az), spec = config.first_machine, folder.load()
    await _record_processes(config, folder, metadata)
    machine = Machine(name, az, host_and_port(config.listen)[0], spec.base_port, runs_control=True)
    shared = SharedSettings(
        *(spec.name, spec.segment_size, spec.base_port, spec.engine),
        *(spec.settings, spec.locale, spec.local_cache_mib),
    )
    await metadata.change(lambda state: found(state, machine, shared))


async def _record_processes(
    config: Config, folder: DataDirectory | None, metadata: Metadata
) -> BootstrapInfo:
    """Record the nodes and instances that were configured."""
    state = await metadata.state()
    engine = state.engine_of(MAIN_VOLUME) if state.has_volume(MAIN_VOLUME) else config.engine
    nodes, instances = list(config.nodes), [replace(each, engine=engine) for each in config.instances]
    name, segment_size = config.id, config.segment_size
    if folder is not None:
        spec = folder.load()
        name, segment_size, engine = spec.name, spec.segment_size, spec.engine
        for each in spec.processes:
            if each.role == "storage":
                nodes.append(Node(NodeId(each.id), each.az, each.address))
            if each.role == "instance":
                instances.append(instance_of(each))
        await metadata.change(lambda state: _with_endpoints(state, spec))
        if spec.is_group:
            await _record_group(folder, metadata)
    if config.reader_endpoint:
        await metadata.change(rules.put_endpoints, [Endpoint(READER_ENDPOINT, config.reader_endpoint)])
    await metadata.change(rules.put_nodes, nodes, [as_configured(state, each) for each in instances])
    return BootstrapInfo(name, segment_size, engine)


def _with_endpoints(state: State, spec: DeploymentSpec) -> State:
    """Update the endpoints, since the base port may have changed.

    That includes clusters without instances, which cluster.json does not list.
    """
    if spec.machine:  # the first machine is being recorded, and the addresses are still those of loopback
        spec = replace(spec, endpoint=f"127.0.0.1:{spec.base_port}")
    clusters = sorted({MAIN_VOLUME, *(each.cluster for each in spec.instances)})
    state = put_endpoints(state, [each for it in clusters for each in endpoints_at(spec.endpoint_of(it), it)])
    for name in sorted({each.cluster for each in state.endpoints} - {MAIN_VOLUME}):
        state = move_to_port(state, name, state.profile(name).port or spec.base_port)
    return state


async def _record_group(folder: DataDirectory, metadata: Metadata) -> None:
    try:
        await metadata.change(
            lambda state: put_members(state, folder.load().group_addresses, RealClock().now())
        )
    except InvalidRequest:
        # Without the multi-writer flag the next start succeeds, with one writer.
        folder.change(lambda spec: replace(spec, is_group=False))
        raise
