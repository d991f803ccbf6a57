"""The control plane's process: waits for the leadership, then serves RPCs and runs the loops of wiring.py."""

import asyncio
import random
import sqlite3
import sys
from typing import Any

from clients.pki import with_tls_renewal
from control_plane.auth.audit import AuditLog
from control_plane.auth.interceptor import AuthInterceptor
from control_plane.bootstrap import record_processes
from control_plane.config import Config
from control_plane.election.leadership import Leadership
from control_plane.machines.external import ExternalProcesses
from control_plane.machines.loopback import LoopbackMachine
from control_plane.machines.process_rules import managed_ids
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.pki.certificate_authority import adopt_ca
from control_plane.state.addresses import with_released_addresses
from control_plane.state.event_log import with_events
from control_plane.state.state import State
from control_plane.wiring import Components
from launcher.data_directory import DataDirectory, DataDirectoryError
from launcher.fork_server import ForkServer
from launcher.local_processes import ProcessSupervisor
from launcher.supervisor import SupervisorProcess
from runtime import lifecycle, logs
from runtime.clock import Clock, RealClock
from runtime.encryption.master_key import load_data_key
from runtime.loops import cancel_and_wait
from runtime.metrics import serve_metrics
from runtime.network.addresses import host_and_port
from runtime.rpc.local_users import local_owners
from volume.errors import VolumeError

log = logs.get_logger("control")


async def serve(config: Config, fork_server: ForkServer | None, stop: asyncio.Event) -> int:
    clock = RealClock()
    key = load_data_key(config.encryption)  # now, so that becoming the leader does not wait for a key service
    logs.encrypt_with(key)
    leadership = Leadership(config.dir, config.machine, config.listen, clock, tls=config.tls)
    if (store := await leadership.open(stop)) is None:
        return 0

    def annotate(old: State, new: State) -> State:
        return leadership.files.replicate(with_events(old, with_released_addresses(old, new), clock.now()))

    metadata = Metadata(store, annotate, key, config.cluster_key)
    settings = await record_processes(config, metadata)
    machines = _machine_registry(config, metadata, fork_server, clock)
    machines.start(managed_ids(metadata.known))
    await adopt_ca(metadata, config.tls)
    components = Components(config, settings, metadata, machines, clock)
    await components.assemble(leadership, stop.set)
    if config.local_cluster and fork_server:
        components.loops.append(SupervisorProcess(DataDirectory(config.local_cluster), fork_server).run)

    audit = AuditLog(metadata, clock, components.registry)
    owners = None if config.tls else local_owners(config.listen, config.local_cluster or config.dir)
    interceptor = AuthInterceptor(metadata, audit, owners, clock)
    leadership.free_address()
    server = await components.transport.serve(
        config.listen, interceptor.before(components.handlers), interceptor
    )
    metrics = await serve_metrics(*host_and_port(config.metrics), components.registry)
    log.info("control.started", address=server.address)
    await components.regions.exchange_with_all()
    loops = asyncio.gather(*(loop() for loop in components.loops), audit.run())
    try:
        return await _until_stopped(loops, stop)
    except Exception as error:
        leadership.exit_if_deposed()  # after a freeze, a controller may notice the expired lease first
        if not metadata.is_loaded:
            leadership.exit_if_unreadable(error)
        raise
    finally:
        # The other processes keep running, because clients do not need the control plane.
        await cancel_and_wait(loops)
        await components.cancel_requests()
        await server.stop()
        await audit.store()
        metrics.close()
        await components.close()
        await leadership.close()
        await metadata.close()


def _machine_registry(
    config: Config, metadata: Metadata, fork_server: ForkServer | None, clock: Clock
) -> MachineRegistry:
    if config.machine:
        return MachineRegistry(metadata, clock, config.listen)
    if not config.local_cluster:
        return ExternalProcesses(metadata, clock)
    folder = DataDirectory(config.local_cluster)
    supervisor = ProcessSupervisor(folder, clock, random.Random(), fork_server=fork_server)
    return LoopbackMachine(metadata, clock, supervisor)


async def _until_stopped(loops: asyncio.Future[Any], stop: asyncio.Event) -> int:
    stopping = asyncio.create_task(stop.wait())
    await asyncio.wait([loops, stopping], return_when=asyncio.FIRST_COMPLETED)
    if not stopping.done():
        loops.result()  # only a bug ends the loops, so raise its error
    return 0


def run(config: Config, fork_server: ForkServer | None) -> int:
    """Run the control plane. `fork_server` is the fork server for the processes of a loopback deployment."""
    logs.configure(config.dir / "log" / f"{config.id}.log")
    try:
        return lifecycle.run(with_tls_renewal(lambda stop: serve(config, fork_server, stop), config.tls))
    except (OSError, sqlite3.Error, DataDirectoryError, VolumeError) as error:
        print(f"control_plane: {type(error).__name__}: {error}", file=sys.stderr)
        return 1
