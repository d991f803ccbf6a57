"""The control plane as a process: puts its parts together and runs them."""

import asyncio
import random
import sqlite3
import sys
from dataclasses import replace
from typing import Any

from prometheus_client import CollectorRegistry

from archive.contents import Facts
from control_plane.agents import Agents
from control_plane.backup.backups import Backups
from control_plane.backup.edge import BackupEdge
from control_plane.cluster_edge import ClusterEdge
from control_plane.clusters import Clusters
from control_plane.config import Config, instance_of
from control_plane.decisions.event_log import with_events
from control_plane.decisions.group_rules import put_members
from control_plane.decisions.membership import Patience
from control_plane.decisions.model import Node, NodeId
from control_plane.decisions.profiles import as_configured, move_to_port
from control_plane.decisions.rules import put_endpoints
from control_plane.decisions.state import State
from control_plane.endpoint_edge import EndpointEdge
from control_plane.forks import Forks
from control_plane.gauges import Gauges
from control_plane.joined_machines import JoinedMachines
from control_plane.machines import Machines
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.meter import UsageMeter
from control_plane.meter_edge import MeterEdge
from control_plane.observer import Observer
from control_plane.own_machine import OwnMachine, endpoints_at
from control_plane.region_edge import RegionEdge
from control_plane.region_report import RegionMetrics
from control_plane.regions import Regions
from control_plane.repairs import Repairs
from control_plane.restore_edge import RestoreEdge
from control_plane.restores import Restores
from control_plane.server import ControlServer, own_facts
from control_plane.supervisor import Supervisor
from control_plane.trust import adopt_authority
from control_plane.upkeep import Upkeep, start_known
from control_plane.volumes import Volumes
from launcher.local_cluster import ClusterFolder, ClusterSpec, LocalClusterError
from launcher.nursery import Nursery
from runtime import events, lifecycle
from runtime.addresses import host_and_port
from runtime.clock import RealClock
from runtime.keyring import Keyring
from runtime.metrics import serve_metrics
from runtime.socket_transport import SocketTransport
from volume.database import EngineName
from volume.endpoint import READER_ENDPOINT, Endpoint
from volume.errors import InvalidRequest, VolumeError
from volume.ids import MAIN_VOLUME

log = events.get_logger("control")


async def serve(config: Config, nursery: Nursery | None, stop: asyncio.Event) -> int:
    clock, dice = RealClock(), random.Random()
    folder = ClusterFolder(config.local_cluster) if config.local_cluster else None
    machines: Machines = OwnMachine(folder, clock, dice, nursery=nursery) if folder else JoinedMachines(clock)
    metadata = Metadata(
        SqliteStore(config.dir / "metadata.db"), lambda old, new: with_events(old, new, clock.now())
    )
    state = await metadata.state()
    for name in {each.cluster for each in state.instances}:
        start_known(state, machines, name)
    cluster, segment_size, engine = await _record_processes(config, folder, metadata)

    await adopt_authority(metadata, config.tls)
    transport = SocketTransport(config.tls)
    agents = Agents(transport)
    observer = Observer(agents, metadata, clock, config.replace_after_s)
    volumes = Volumes(metadata, agents, observer, clock, engine)
    patience = Patience(unreachable_s=config.replace_after_s)
    repairs = Repairs(metadata, agents, observer, clock, patience, volumes.is_asking)
    registry = CollectorRegistry()
    gauges = Gauges(registry, metadata)
    first_size = None if config.awaits_restore else segment_size
    supervisor = Supervisor(observer, volumes, repairs, machines, gauges, first_size, clock, dice)
    own = own_facts(config.id, config.listen)

    clusters = Clusters(agents, metadata, observer, Forks(metadata, agents, volumes), machines, clock)
    upkeep = Upkeep(metadata, clusters, machines, clock)
    cluster_edge = ClusterEdge(metadata, observer, clusters, upkeep, machines, clock)
    keyring = Keyring(config.dir / "backup")
    backups = Backups(metadata, agents, transport, keyring, clock, dice, configured=lambda: _facts(folder))
    volumes.windows.archived_up_to = backups.floor
    registry.register(backup := BackupEdge(backups, clusters.absence_of))
    regions = Regions(metadata, clusters, transport, clock)
    region_edge = RegionEdge(regions, metadata, transport, clock)
    await region_edge.start(config.dir)
    registry.register(RegionMetrics(regions, clock))
    meter = UsageMeter(metadata, observer, clock)
    registry.register(meter_edge := MeterEdge(meter))
    control = ControlServer(
        own,
        cluster,
        metadata,
        volumes,
        observer,
        agents,
        clusters,
        machines,
        stop.set,
        backup=backup,
        regions=region_edge,
    )
    # Keys that may only read must not replace those of a backup to the same place.
    restore_keys = Keyring(config.dir / "restore")
    restores = Restores(metadata, agents, observer, restore_keys, clock, dice, clusters.adopt_restored)
    server = await transport.serve(
        config.listen,
        RestoreEdge(restores).beside(
            meter_edge.beside(cluster_edge.beside(control.handlers(), EndpointEdge(upkeep)))
        ),
    )
    metrics = await serve_metrics(*host_and_port(config.metrics), registry)
    log.info("control.started", address=server.address)
    await regions.meet_all()
    supervising = asyncio.gather(
        regions.run(),
        supervisor.run(),
        clusters.run(),
        upkeep.run(),
        restores.run(),
        backups.run(),
        meter.run(),
    )
    try:
        return await _until_stopped(supervising, stop)
    finally:
        # The other processes stay: clients do not need the control plane.
        supervising.cancel()
        await asyncio.gather(supervising, return_exceptions=True)
        await volumes.close()
        await observer.close()
        await server.stop()
        metrics.close()
        await transport.close()
        await metadata.close()


def _facts(folder: ClusterFolder | None) -> Facts:
    """What a backup keeps of `sixfold up`'s options. Instances on other machines get theirs on their command lines."""
    try:
        spec = folder.load() if folder else None
    except (OSError, LocalClusterError) as error:
        raise VolumeError(str(error)) from error
    return Facts(0, engine=spec.engine, settings=spec.settings, locale=spec.locale) if spec else Facts(0)


async def _until_stopped(supervising: asyncio.Future[Any], stop: asyncio.Event) -> int:
    stopping = asyncio.create_task(stop.wait())
    await asyncio.wait([supervising, stopping], return_when=asyncio.FIRST_COMPLETED)
    if not stopping.done():
        supervising.result()  # only a bug ends it: raise its error
    return 0


async def _record_processes(
    config: Config, folder: ClusterFolder | None, metadata: Metadata
) -> tuple[str, int, EngineName]:
    """Record the nodes and instances that were configured. Returns the first cluster's name, segment size and engine."""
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
        await metadata.put_endpoint(Endpoint(READER_ENDPOINT, config.reader_endpoint))
    await metadata.put_nodes(nodes, [as_configured(state, each) for each in instances])
    return name, segment_size, engine


def _with_endpoints(state: State, spec: ClusterSpec) -> State:
    """The base port may have changed, also for clusters without instances, which cluster.json does not know."""
    clusters = sorted({MAIN_VOLUME, *(each.cluster for each in spec.instances)})
    state = put_endpoints(state, [each for it in clusters for each in endpoints_at(spec.endpoint_of(it), it)])
    for name in sorted({each.cluster for each in state.endpoints} - {MAIN_VOLUME}):
        state = move_to_port(state, name, state.profile(name).port or spec.base_port)
    return state


async def _record_group(folder: ClusterFolder, metadata: Metadata) -> None:
    try:
        await metadata.change(
            lambda state: put_members(state, folder.load().group_addresses, RealClock().now())
        )
    except InvalidRequest:
        folder.change(
            lambda spec: replace(spec, is_group=False)
        )  # so the next start succeeds, with one writer
        raise


def run(config: Config, nursery: Nursery | None) -> int:
    """`nursery`: starts the processes of a local cluster."""
    events.configure(config.dir / "log" / f"{config.id}.log")
    try:
        return lifecycle.run(lambda stop: serve(config, nursery, stop))
    except (OSError, sqlite3.Error, LocalClusterError, VolumeError) as error:
        print(f"control_plane: {type(error).__name__}: {error}", file=sys.stderr)
        return 1
