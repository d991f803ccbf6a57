"""The control plane as a process: puts its parts together and runs them."""

import asyncio
import random
import sqlite3
import sys
from typing import Any

from prometheus_client import CollectorRegistry

from archive.contents import Facts
from clients.trust import with_upkeep
from control_plane.agents import Agents
from control_plane.audit import Audit
from control_plane.backup.backups import Backups
from control_plane.backup.edge import BackupEdge
from control_plane.capacity_edge import CapacityEdge
from control_plane.cluster_edge import ClusterEdge
from control_plane.clusters import Clusters
from control_plane.config import Config
from control_plane.configured import record_processes
from control_plane.council import CouncilKeeper
from control_plane.decisions.event_log import with_events
from control_plane.decisions.machine_model import CONTROL_PORT
from control_plane.decisions.membership import Patience
from control_plane.decisions.state import State
from control_plane.endpoint_edge import EndpointEdge
from control_plane.fleet import Fleet
from control_plane.forks import Forks
from control_plane.gauges import Gauges
from control_plane.guard import Guard
from control_plane.guard_callers import local_owners
from control_plane.joined_machines import JoinedMachines
from control_plane.leadership import Leadership
from control_plane.machine_edge import MachineEdge
from control_plane.machines import Machines
from control_plane.metadata.metadata import Metadata
from control_plane.meter import UsageMeter
from control_plane.meter_edge import MeterEdge
from control_plane.mover import Mover
from control_plane.observer import Observer
from control_plane.own_machine import OwnMachine
from control_plane.pauses import Pauses
from control_plane.region_edge import RegionEdge
from control_plane.region_report import RegionMetrics
from control_plane.regions import Regions
from control_plane.repairs import Repairs
from control_plane.restore_edge import RestoreEdge
from control_plane.restores import Restores
from control_plane.scaling import Scaler
from control_plane.server import ControlServer, own_facts
from control_plane.supervisor import Supervisor
from control_plane.trust import RegionTransport, adopt_authority
from control_plane.trust_edge import TrustEdge
from control_plane.upkeep import Upkeep, start_known
from control_plane.volumes import Volumes
from launcher.local_cluster import ClusterFolder, LocalClusterError
from launcher.nursery import Nursery
from runtime import events, lifecycle
from runtime.addresses import host_and_port
from runtime.clock import RealClock
from runtime.keyring import Keyring
from runtime.master_key import cluster_key
from runtime.metrics import serve_metrics
from runtime.socket_transport import SocketTransport
from volume.errors import InvalidRequest, VolumeError

log = events.get_logger("control")


async def serve(config: Config, nursery: Nursery | None, stop: asyncio.Event) -> int:
    clock, dice = RealClock(), random.Random()
    folder = ClusterFolder(config.local_cluster) if config.local_cluster else None
    key = cluster_key(config.encryption)  # now, so that taking over does not wait for a key service
    leadership = Leadership(config.dir, config.machine, config.listen, clock)
    if (store := await leadership.open(stop)) is None:
        return 0
    metadata = Metadata(
        store, lambda old, new: leadership.files.carry(with_events(old, new, clock.now())), key
    )
    fleet = Fleet(metadata, clock, config.listen) if config.machine else None
    machines: Machines = fleet or (
        OwnMachine(folder, clock, dice, nursery=nursery) if folder else JoinedMachines(clock)
    )
    state = await metadata.state()
    if state.machines and not fleet:
        raise InvalidRequest("this cluster runs on machines that have joined it: start it with `sixfold up`")
    for name in {each.cluster for each in state.instances}:
        start_known(state, machines, name)
    cluster, segment_size, engine = await record_processes(config, metadata)

    await adopt_authority(metadata, config.tls)
    transport = SocketTransport(config.tls)
    agents = Agents(transport)
    observer = Observer(agents, metadata, clock, config.replace_after_s)
    volumes = Volumes(metadata, agents, observer, clock, engine)
    patience = Patience(unreachable_s=config.replace_after_s)
    repairs = Repairs(metadata, agents, observer, clock, patience, volumes.is_asking)
    volumes.leases.inherit(state)
    registry = CollectorRegistry()
    gauges = Gauges(registry, metadata)
    first_size = None if config.awaits_restore else segment_size
    supervisor = Supervisor(observer, volumes, repairs, machines, gauges, first_size, clock, dice)
    own = own_facts(_own_name(config, await metadata.state()), config.listen)

    clusters = Clusters(agents, metadata, observer, Forks(metadata, agents, volumes), machines, clock)
    upkeep = Upkeep(metadata, clusters, machines, clock)
    pauses = Pauses(metadata, agents, observer, clusters, upkeep, machines, clock)
    clusters.awake = pauses.awake
    registry.register(capacity := CapacityEdge(metadata, upkeep, pauses, clusters.directory.gateways, clock))
    cluster_edge = ClusterEdge(metadata, observer, clusters, upkeep, machines, clock)
    keyring = Keyring(config.dir / "backup", key=metadata.key)
    backups = Backups(
        metadata, agents, transport, keyring, clock, dice, configured=lambda: _facts(folder, metadata.known)
    )
    volumes.windows.archived_up_to = backups.floor
    registry.register(backup := BackupEdge(backups, clusters.absence_of))
    regions = Regions(metadata, clusters, transport, clock, abroad := RegionTransport(metadata))
    region_edge = RegionEdge(regions, metadata, transport, clock)
    await region_edge.start(config.dir)
    registry.register(RegionMetrics(regions, clock))
    trust_edge = TrustEdge(metadata, transport, clock, is_local=config.local_cluster is not None)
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
        capacity=capacity,
    )
    machine_edge = MachineEdge(metadata, fleet, config.machine, clock)
    # Keys that may only read must not replace those of a backup to the same place.
    restore_keys = Keyring(config.dir / "restore", key=metadata.key)
    restores = Restores(metadata, agents, observer, restore_keys, clock, dice, clusters.adopt_restored)
    handlers = RestoreEdge(restores).beside(
        meter_edge.beside(cluster_edge.beside(machine_edge.beside(control.handlers()), EndpointEdge(upkeep)))
    )
    handlers = capacity.beside(handlers)
    council = CouncilKeeper(metadata, leadership, fleet.heard, fleet.wake, clock) if fleet else None
    handlers = council.beside(handlers) if council else handlers
    audit = Audit(metadata, clock, registry)
    owners = None if config.tls else local_owners(config.listen, config.local_cluster or config.dir)
    guard = Guard(metadata, audit, owners, clock)
    leadership.free_address()
    server = await transport.serve(
        config.listen,
        guard.before(trust_edge.beside(handlers)),
        admits_strangers=True,
        on_refusal=guard.turn_away,
    )
    metrics = await serve_metrics(*host_and_port(config.metrics), registry)
    log.info("control.started", address=server.address)
    await regions.meet_all()
    supervising = asyncio.gather(
        regions.run(),
        supervisor.run(),
        clusters.run(),
        upkeep.run(),
        Scaler(metadata, observer, clusters, upkeep, machines, clock).run(),
        pauses.run(),
        restores.run(),
        backups.run(),
        meter.run(),
        *([Mover(metadata, fleet, clusters, clock).run()] if fleet else []),
        audit.run(),
        *([council.run()] if council else []),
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
        await audit.store()
        metrics.close()
        await transport.close()
        await abroad.close()
        await leadership.close()
        await metadata.close()


def _own_name(config: Config, state: State) -> str:
    own = (each.name for each in state.present_machines() if each.at(CONTROL_PORT) == config.listen)
    return next((f"{config.id}@{name}" for name in own), config.id)


def _facts(folder: ClusterFolder | None, state: State) -> Facts:
    """What a backup keeps of `sixfold up`'s options. Instances in containers get theirs on their command lines."""
    if state.machines:
        return Facts(
            0, engine=state.shared.engine, settings=state.shared.engine_settings, locale=state.shared.locale
        )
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


def run(config: Config, nursery: Nursery | None) -> int:
    """`nursery`: starts the processes of a local cluster."""
    events.configure(config.dir / "log" / f"{config.id}.log")
    try:
        return lifecycle.run(with_upkeep(lambda stop: serve(config, nursery, stop), config.tls))
    except (OSError, sqlite3.Error, LocalClusterError, VolumeError) as error:
        print(f"control_plane: {type(error).__name__}: {error}", file=sys.stderr)
        return 1
