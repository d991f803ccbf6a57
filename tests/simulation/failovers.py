"""The failover simulation: one instance writes, the others read, and the control plane chooses the writer,
under faults and backtracks.

Goal: no failover loses an acknowledged change, no replaced writer responds to a client, and no instance
follows a wrong history. After the faults, all instances serve the same data.

Method: the real instances (writer and reader, with read snapshots, pins, local overlays and rebases), control plane
and storage nodes run on the machines of simulation.py. A server that stores a list of numbers (log_server.py)
replaces PostgreSQL. A model keeps the history of every volume (lineage.py).

    python -m tests.simulation.failovers --seeds 1-50
"""

import asyncio
import random
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import control_plane.failover.rules
import control_plane.probes.instance_watch
import control_plane.volumes.extended_leases
import control_plane.volumes.repair_rules
import db_instance.overlay.memory_budget
import db_instance.roles.reader
import db_instance.roles.rebasing
import db_instance.roles.role
import db_instance.roles.writer
import storage_node.store.flusher
import storage_node.store.leases
import volume_client.local.tracking
import volume_client.writing.lease
import volume_client.writing.lease_renewal
from control_plane.state.models import core as model
from db_instance.config import InstanceConfig
from db_instance.instance import DbInstance
from db_instance.overlay.store import LocalOverlay
from db_instance.server import InstanceService
from proto import control_pb2
from runtime.system.disk_load import DiskUse
from tests.simulation import control, faults
from tests.simulation.command_line import fault_options, main
from tests.simulation.faults import Fault, FaultInjector
from tests.simulation.forks import UncheckedWorld
from tests.simulation.lineage import Append, Lineage, VolumeHistory
from tests.simulation.log_server import LogServer, ServerGone, SimEnvironment, lsn_of
from tests.simulation.nodes import replaced, small_limits
from tests.simulation.process import Process
from tests.simulation.sim_cache import SimCacheFiles, compare_borrowed, compare_with_storage
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_workers import SimWorkers
from tests.simulation.trace import Trace, stop_capturing
from tests.simulation.virtual_loop import run
from volume import disk_state, machine_memory
from volume.errors import VolumeError
from volume.ids import Lsn, VolumeId
from volume.limits import MIB
from volume_client.local.cache import CacheState, LocalCache

SECONDS: Final = 12.0
_QUIET_S: Final = 120.0
_LEASE_S: Final = 2.0
"""As in a real cluster, another instance can be ready to write before the old lease has expired."""

_INSTANCES: Final = {"i1": "az1", "i2": "az2", "i3": "az3"}
_PREFIX: Final = "/sixfold.control.Control/"


@dataclass(slots=True, eq=False)
class Machine:
    """An instance's machine. Its directory survives its processes."""

    name: str
    az: str
    port: int
    folder: Path
    cache_files: SimCacheFiles
    clock: SimClock = field(default_factory=SimClock)
    process: Process = field(init=False)
    instance: DbInstance | None = None


class FailoverWorld(UncheckedWorld):
    """The simulated deployment of the failover simulation."""

    writers: list[Machine]  # type: ignore[assignment]
    """The running instances, in any role."""

    def __init__(self, seed: int, trace: Trace) -> None:
        super().__init__(seed, trace)
        folder = Path(self.control._folder.name)
        self.machines = [
            Machine(name, az, 5432 + number, folder / name, self.caches.new_files())
            for number, (name, az) in enumerate(_INSTANCES.items())
        ]
        for each in self.machines if seed % 2 else ():
            each.cache_files.on_same_disk = [other.cache_files for other in self.machines]
        self.control.instances = [
            model.Instance(each.name, each.az, f"{each.name}:1", f"{each.name}:{each.port}", tier)
            for tier, each in enumerate(self.machines)
        ]
        self.site = SimEnvironment(self.rng, self._reaches, self._on_ended, readers_rebase=seed % 3 > 0)
        self.lineage = Lineage()
        self.closed = False
        self.acknowledged = self.reads = self.backtracked = 0
        self._values = count(1)
        self._users = count(1)

    def _reaches(self, one: Process, other: Process) -> bool:
        names = (one.name, other.name), (other.name, one.name)
        return other.alive and not other.paused and not any(self.network.is_cut(*each) for each in names)

    def _describe_writers(self) -> Iterator[str]:
        for machine in self.writers:
            instance = machine.instance
            if instance is not None:
                yield f"{machine.name}: {instance.role} {instance.state}; {instance.assignment}"

    # Instances

    async def start_writer(self) -> Machine:  # type: ignore[override]
        """Start the first instance that is not running."""
        machine = next(each for each in self.machines if each not in self.writers)
        self.openings += 1
        machine.folder.mkdir(exist_ok=True)
        machine.process = Process(machine.name)
        self.writers.append(machine)
        self.trace.note("start", instance=machine.name)
        machine.process.spawn(lambda: self._run_instance(machine)).add_done_callback(self._on_ended)
        return machine

    async def _run_instance(self, machine: Machine) -> None:
        """Run an instance as db_instance/__main__.py does."""
        config = InstanceConfig(
            id=machine.name,
            az=machine.az,
            dir=machine.folder,
            control=control.ADDRESS,
            listen=f"{machine.name}:1",
            metrics="",
            sql=f"{machine.name}:{machine.port}",
            endpoint="",
            volume="main",
            postgres=None,
            settings={},
            cache_bytes=self._cache_mib * MIB,
            password="",
            local_cache_bytes=self.caches.limit_bytes,
        )
        host = self.network.host(machine.name, machine.process)
        machine.instance = DbInstance(
            config,
            host,
            machine.clock,
            self.rng,
            self.site.kind,
            self.site.mount,
            machine.cache_files.for_instance(),
            bypass=self.caches.new_bypass(),
        )
        await host.serve(config.listen, InstanceService(machine.instance).handlers())
        watching = asyncio.create_task(self._watch_cache(machine, machine.instance.local_cache))
        watching.add_done_callback(self._on_ended)
        await machine.instance.run(asyncio.Event())

    async def _watch_cache(self, machine: Machine, cache: LocalCache) -> None:
        """Check the cache once for each mount, and its borrowed pages all the time.

        The server itself has read its few pages before the cache is ready.
        """
        judged = None
        while True:
            await asyncio.sleep(0.3)
            mount = self.site.mounts.get(machine.folder / "volume")
            if mount is None or cache.state is not CacheState.OK:
                continue
            store = mount.store.snapshot if isinstance(mount.store, LocalOverlay) else mount.store
            if store.runs.local is cache and mount is not judged:
                judged = mount
                with suppress(VolumeError):
                    await compare_with_storage(cache, store)
            if store.runs.local is cache:
                await compare_borrowed(cache, store)

    async def stop_writer(self, machine: Machine) -> None:  # type: ignore[override]
        """Kill the instance, as with SIGKILL. The watchdog then kills its server."""
        if machine not in self.writers:
            return
        self.writers.remove(machine)
        self.trace.note("kill", instance=machine.name)
        self.network.kill(machine.name)
        self.site.servers.pop(machine.port, None)
        await machine.process.kill()

    async def stop_all(self) -> None:
        for machine in list(self.writers):
            await self.stop_writer(machine)
        await self.control.stop()
        self.control.close()

    # Clients

    async def use(self) -> None:
        """Append and read, at any instance that accepts connections."""
        while not self.closed:
            await asyncio.sleep(self.rng.expovariate(8.0))
            server = self.site.servers.get(self.rng.choice(self.machines).port)
            if server is not None:
                with suppress(ServerGone):
                    await self.ask(server)

    async def ask(self, server: LogServer) -> None:
        """Send one read or one append. Raises ServerGone."""
        past = await self._history_of(server.volume)
        was_left = past.is_left
        if not server.writes:
            self.lineage.verify(server.read())
        elif self.rng.random() < 0.5:
            await self._append(server, past)
        else:
            self.lineage.check_writer(server.volume, server.read())
        self.reads += 1
        if server.writes:
            assert not was_left, f"volume {server.volume} still has a writer that answers, after a backtrack"
            past.leave_sources()

    async def _append(self, server: LogServer, past: VolumeHistory) -> None:
        value, (last_lsn, _) = next(self._values), lsn_of(server)
        append = self.lineage.appends[value] = Append(server.volume, Lsn(last_lsn))
        await server.append(value)
        append.up_to = past.acknowledged[value] = Lsn(lsn_of(server)[1])
        self.acknowledged += 1

    async def _history_of(self, id: VolumeId) -> VolumeHistory:
        """Return a volume's history, with its fork point from the metadata once the control plane runs.

        Raises ServerGone for a deleted volume.
        """
        while id not in self.lineage.pasts:
            if not await self._note_volumes():
                await asyncio.sleep(0.05)
            elif id not in self.lineage.pasts:
                raise ServerGone(f"volume {id} is deleted")
        return self.lineage.pasts[id]

    async def watch_volumes(self) -> None:
        """Record each volume's fork point while its source exists, which may be deleted before any client
        asks.
        """
        while not self.closed:
            await self._note_volumes()
            await asyncio.sleep(0.1)

    async def _note_volumes(self) -> bool:
        """Returns False if the control plane is down."""
        if self.control.process is None or self.control._metadata is None:
            return False
        pasts = self.lineage.pasts
        for volume in sorted((await self.control.metadata.state()).volumes(), key=lambda volume: volume.id):
            origin = volume.origin
            if volume.id not in pasts and (origin is None or origin.source in pasts):
                pasts[volume.id] = (
                    VolumeHistory() if origin is None else VolumeHistory(pasts[origin.source], origin.lsn)
                )
        return True

    # Operators

    async def ask_control(self, method: str, request: Any, timeout_s: float) -> bool:
        name = f"u{next(self._users)}"
        host = self.network.host(name, Process(name))
        try:
            await host.call(
                control.ADDRESS, _PREFIX + method, request.SerializeToString(), timeout_s=timeout_s
            )
        except VolumeError as error:
            self.trace.note("refused", method=method, kind=type(error).__name__, reason=error)
            return False
        return True

    # Final checks

    async def check_final_state(self) -> None:
        """Check that all instances serve the cluster's current volume, and show the writer's data."""
        while not await self._agree():
            while len(self.writers) < len(self.machines):
                await self.start_writer()
            await asyncio.sleep(0.3)

    async def _agree(self) -> bool:
        servers = [self.site.servers.get(machine.port) for machine in self.machines]
        writers = [server for server in servers if server is not None and server.writes]
        if None in servers or len(writers) != 1:
            return False
        present = (await self.control.metadata.state()).volume("main").id
        if any(server is not None and server.volume != present for server in servers):
            return False
        with suppress(ServerGone):
            await self._append(writers[0], await self._history_of(writers[0].volume))
            await asyncio.sleep(1.0)
            shown = [server.read() for server in servers if server is not None]
            self.lineage.check_writer(writers[0].volume, writers[0].read())
            return all(each == shown[0] for each in shown)
        return False


async def instance_dies(m: "FailoverFaultInjector") -> None:
    if m.world.writers:
        await m.world.stop_writer(m.rng.choice(m.world.writers))
        await asyncio.sleep(m.rng.choice([0.0, 0.3, 2.0, 5.0]))
        if len(m.world.writers) < len(m.world.machines):
            await m.world.start_writer()


async def server_dies(m: "FailoverFaultInjector") -> None:
    """The server dies, but its instance survives."""
    if servers := list(m.world.site.servers.values()):
        m.rng.choice(servers).kill()


async def instance_is_cut_off(m: "FailoverFaultInjector") -> None:
    """Partition an instance from everything, from the control plane, or from storage.

    A writer that storage cannot hear is replaced while it still runs.
    """
    name = m.some_instance()
    others = [other for other in m.hosts() if other != name]
    m.cut_off(name, m.rng.choice([others, ["control"], list(m.world.zones)]))
    await m.for_a_while()
    m.world.network.heal(name)


async def writer_loses_its_connections(m: "FailoverFaultInjector") -> None:
    """A firewall rejects the writer's connections, but not its clients.

    So it is replaced before its lease expires.
    """
    writers = [server.process.name for server in m.world.site.servers.values() if server.writes]
    if writers:
        m.cut_off(writers[0], [*m.world.zones, "control"])
        m.world.network.reset(writers[0])
        await m.for_a_while()
        m.world.network.heal(writers[0])


async def replay_lags(m: "FailoverFaultInjector") -> None:
    m.world.site.replay_delay_s = 1.5
    try:
        await asyncio.sleep(4.0)
    finally:
        m.world.site.replay_delay_s = 0.0


async def operator_fails_over(m: "FailoverFaultInjector") -> None:
    await m.world.ask_control("Failover", control_pb2.FailoverRequest(), 5.0)


async def operator_backtracks(m: "FailoverFaultInjector") -> None:
    """Backtrack by a short time, backwards or forwards to an earlier state of the cluster."""
    time_s = SimClock().now() - m.rng.choice([0.0, m.rng.uniform(0.0, 0.5), m.rng.uniform(0.0, 4.0)])
    request = control_pb2.BacktrackRequest(time_us=int(1e6 * time_s))
    m.world.backtracked += await m.world.ask_control("Backtrack", request, 25.0)


async def operator_backtracks_while_one_is_partitioned(m: "FailoverFaultInjector") -> None:
    """An instance does not learn that its cluster has a new volume, although it can reach all other
    processes.
    """
    name = m.some_instance()
    m.cut_off(name, ["control"])
    await operator_backtracks(m)
    await m.for_a_while()
    m.world.network.heal(name)


class FailoverFaultInjector(FaultInjector):
    """The fault injector of the failover simulation."""

    world: FailoverWorld

    def faults(self) -> Sequence[tuple[Fault, float]]:
        return _FAULTS

    def some_instance(self) -> str:
        """Return a random instance, which is the writer half of the time."""
        writers = [server.process.name for server in self.world.site.servers.values() if server.writes]
        names = [machine.name for machine in self.world.machines]
        return self.rng.choice(writers if writers and self.rng.random() < 0.5 else names)

    def cut_off(self, name: str, others: Iterable[str]) -> None:
        for other in others:
            self.world.network.cut(name, other)
            self.world.network.cut(other, name)


_FAULTS: Final[Sequence[tuple[Any, float]]] = (
    (instance_dies, 5),
    (server_dies, 2),
    (instance_is_cut_off, 5),
    (writer_loses_its_connections, 4),
    (operator_fails_over, 4),
    (operator_backtracks, 3),
    (operator_backtracks_while_one_is_partitioned, 5),
    (faults.node_dies, 2),
    (faults.node_loses_power, 2),
    (faults.bulk_file_is_torn, 2),
    (replay_lags, 1),
    (faults.zone_loses_power, 1),
    (faults.hosts_are_cut_off, 3),
    (faults.network_is_bad, 2),
    (faults.disk_is_slow, 1),
    (faults.control_dies, 3),
    (faults.process_is_paused, 5),
)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The statistics of one run."""

    seed: int
    digest: str
    faults: int
    terms: int
    backtracked: int
    acknowledged: int
    reads: int


def simulate(
    seed: int, *, echo: bool = False, seconds: float = SECONDS, faults: Sequence[Fault] = ()
) -> Outcome:
    """Run one seed. Raises AssertionError, with the seed in its message."""
    trace = Trace(echo=echo)
    trace.capture_events()
    try:
        with small_limits(seed), replaced(_SMALL):
            return run(_run_seed(seed, trace, seconds, faults))
    except Exception as error:
        again = f"python -m tests.simulation.failovers --seed {seed}{fault_options(faults)}"
        raise AssertionError(f"seed {seed}: {type(error).__name__}: {error}; {again}") from error
    finally:
        stop_capturing()


def _sim_workers() -> SimWorkers:
    return SimWorkers(random.Random(asyncio.get_running_loop().time()), Counter())


_WITH_LEASES: Final = (
    control_plane.volumes.repair_rules,
    control_plane.volumes.extended_leases,
    storage_node.store.leases,
    volume_client.writing.lease,
)


def _half_saturated_disk(_: Path) -> SimpleNamespace:
    saturation, now = disk_state.Saturation(), asyncio.get_running_loop().time
    return SimpleNamespace(use=lambda: DiskUse(saturation.observe(now(), has_queue=now() % 4 < 2)))


_SMALL: Final[dict[Any, dict[str, Any]]] = {
    control_plane.probes.instance_watch: {"WAIT_S": 0.2, "SILENCE_S_MAX": 0.1},
    control_plane.failover.rules: {"STEADY_S": 1.0, "PAUSE_S_MAX": 2.0},
    db_instance.roles.reader: {"READER_LEASE_S": 1.0, "PRIVATE_BYTES_MAX": 55_000},
    db_instance.roles.rebasing: {
        "GROWTH_BYTES": 8_000,
        "_POLL_S": 0.1,
        "_RETRY_S": 0.5,
        "evict_from_kernel": lambda *_: asyncio.sleep(0.05),
        "load_of": _half_saturated_disk,
    },
    machine_memory: {"_OVERLAY_BYTES_MAX": 40_000},
    db_instance.overlay.memory_budget: {"_GROWTH_SHARE": 1e9},
    disk_state: {"_PAUSE_S": 0.01, "OVERLOAD_S": 0.1, "_RELIEF_S_MIN": 0.5, "_RELIEF_S_MAX": 0.5},
    volume_client.local.tracking: {"_STEP_LSNS": 3, "_CHUNK_PAGES": 16},
    db_instance.roles.role: {"_ACTIVITY_S": 0.3},
    db_instance.roles.writer: {"LEASE_S": _LEASE_S, "worker_threads": _sim_workers},
    **{module: {"LEASE_S": _LEASE_S} for module in _WITH_LEASES},
    volume_client.writing.lease_renewal: {
        "LEASE_S": _LEASE_S,
        "HEARTBEAT_S": 0.4,
        "BUSY_HEARTBEAT_S": 0.1,
        "STALL_TOLERANCE_S": 1.5,
    },
    storage_node.store.flusher: {"_SEGMENT_FLUSH_BYTES": 4_000},
}


async def _run_seed(seed: int, trace: Trace, seconds: float, only: Sequence[Fault]) -> Outcome:
    world = FailoverWorld(seed, trace)
    injector = FailoverFaultInjector(world, only)
    await world.start()
    for _ in world.machines:
        await world.start_writer()
    clients = [asyncio.create_task(work()) for work in (world.watch_volumes, *[world.use] * 4)]
    for task in clients:
        task.add_done_callback(world._on_ended)
    await world.until_failure(injector.run(seconds))
    await injector.repair_all()
    try:
        async with asyncio.timeout(_QUIET_S):
            await world.until_failure(world.check_final_state())
    except TimeoutError:
        raise AssertionError(
            f"not quiescent {_QUIET_S:.0f} s after the last fault\n  {world.describe()}"
        ) from None
    world.closed = True
    await asyncio.wait(clients)
    world.check_bugs()
    terms = len((await world.control.metadata.state()).writer_terms("main"))
    await world.stop_all()
    return Outcome(
        seed, trace.digest, injector.count, terms, world.backtracked, world.acknowledged, world.reads
    )


if __name__ == "__main__":
    sys.exit(main(simulate, "failovers", __doc__, _FAULTS))
