"""A deployment in virtual time, for tests of the control plane's controllers.

The control plane is the real service (control_plane/service.py) with its real metadata. Only its clock and its
sockets are replaced. Tests drive it through its RPCs, and observe the processes of simulated_processes.py.
"""

import asyncio
import gc
import inspect
import random
import tempfile
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from types import SimpleNamespace
from typing import ClassVar, Final

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from clients.services import MACHINES
from cluster.regions import GlobalTopology
from control_plane import config, service, wiring
from control_plane.election import leadership
from control_plane.machines.join_rules import found
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.operations.workers import Workers
from control_plane.routing import routing_table
from control_plane.state.models.core import Instance, Node, NodeId
from control_plane.state.models.machines import Machine, SharedSettings
from control_plane.state.models.operations import Operation
from control_plane.state.rules import put_nodes
from control_plane.state.state import State
from proto import clusters_pb2, control_pb2, machines_pb2
from proto.status_pb2 import ClusterStatus
from runtime.rpc.callers import Caller, set_caller
from runtime.rpc.transport import Handlers, Server
from tests.harness.waiting import wait_until_async
from tests.simulation.nodes import replaced
from tests.simulation.process import Process, current_process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_transport import Host, Network
from tests.simulation.trace import Trace, stop_capturing
from tests.simulation.virtual_loop import run
from tests.unit.control_plane.simulated_processes import SimAgent, SimGateway, SimInstance
from volume.errors import VolumeError

_BASE_PORT: Final = 5440
_IN_MEMORY: Final = "/dev/shm" if Path("/dev/shm").is_dir() else None
_REPORT: Final = MACHINES.method(machines_pb2.ReportRequest)
_WITH_TOKEN: Final = "/simulation/WithToken"
"""The simulated network carries no credentials, so this method takes a token, a method and its request."""


eventually: Final = partial(wait_until_async, timeout_s=10.0, interval_s=0.1)
"""Wait for a condition in virtual time."""


class _ControlProcess(Process):
    """One run of a control plane. It is also that run's transport."""

    def __init__(self, network: Network, address: str) -> None:
        super().__init__(address)
        self.host: Host = network.host(address, self)
        self.call, self.open_stream, self.close = self.host.call, self.host.open_stream, self.host.close
        self.store: SqliteStore | None = None
        self.writes_left = -1
        """The process crashes when its writes to the metadata have counted this down to zero."""
        self.crashed = asyncio.Event()

    async def serve(self, address: str, handlers: Handlers, _admission: object = None) -> Server:
        async def report_with_certificate(request: bytes) -> bytes:
            set_caller(Caller(name=machines_pb2.ReportRequest.FromString(request).machine))
            return await handlers.unary[_REPORT](request)

        async def with_token(wrapped: bytes) -> bytes:
            token, method, request = wrapped.split(b" ", 2)
            set_caller(Caller(token=token.decode()))
            return await handlers.unary[method.decode()](request)

        added = {_REPORT: report_with_certificate, _WITH_TOKEN: with_token}
        return await self.host.serve(address, Handlers({**handlers.unary, **added}))

    def crash(self) -> None:
        self.alive = False
        self.host.network.kill(self.name)
        self.crashed.set()


class _CrashingStore(SqliteStore):
    """The real store, which can crash its process after a write. A crashed process writes nothing more."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self._process = current_process.get()
        self._process.store = self

    async def write(self, changed, after):
        if self._process.alive:
            after = await super().write(changed, after)
            self._process.writes_left -= 1
            if self._process.writes_left == 0:
                self._process.crash()
        if not self._process.alive:
            raise asyncio.CancelledError
        return after


class Deployment:
    """One simulated deployment. It starts on the machine m1 in az1, with the cluster `main`."""

    def __init__(self, world: "World", number: int) -> None:
        self.control: Final = f"10.{number}.0.1:{_BASE_PORT + 10}"
        self.control_directory: Final = world.directory / str(number) / "control"
        self.agents: dict[str, SimAgent] = {}
        self.gateway: SimGateway
        self._world, self._number = world, number
        self._process: _ControlProcess | None = None
        self._operator = world.network.host(f"operator{number}", Process("operator"))

    async def bootstrap(self, zones: Sequence[str], second_zone: str) -> None:
        """Store what `sixfold up --listen` and `sixfold machines join` would. See `World.deploy`."""
        nodes = [Node(NodeId(f"s{i + 1}"), f"az{i // 2 + 1}", "") for i in range(6)]
        instances = [Instance(f"db{i + 1}", az, "") for i, az in enumerate(zones)]
        first = Machine("m1", "az1", f"10.{self._number}.0.1", _BASE_PORT, runs_control=True)
        second = Machine("m2", second_zone, f"10.{self._number}.0.2", _BASE_PORT, arrived=False)

        def rule(state: State) -> State:
            state = found(
                put_nodes(state, nodes, instances), first, SharedSettings("test", 1 << 24, _BASE_PORT)
            )
            return replace(state, machines=(first, second)) if second_zone else state

        metadata = Metadata(SqliteStore(self.control_directory / "metadata.db"))
        await metadata.change(rule)
        await metadata.close()

    def start_machine(self, name: str) -> None:
        world = self._world
        if name not in self.agents:
            self.agents[name] = SimAgent(
                name, world.network, self.control, world.check, lambda primary: world.rows_of(primary, self)
            )
        self.agents[name].start()

    async def report_version(self, machine: str, version: str) -> None:
        """Let the machine report this version of Sixfold, and wait until the control plane has stored it."""
        self.agents[machine].release = version

        async def is_stored() -> bool:
            return any((it.name, it.version) == (machine, version) for it in (await self.status()).machines)

        await eventually(is_stored)

    async def stored_values(self) -> dict[str, bytes]:
        """Return the keys and values of the metadata's store."""
        return (await self._process.store.read())[0]

    # The control plane

    async def start_control_plane(self) -> None:
        directory = self.control_directory
        arguments = config.parse(["--dir", str(directory), "--listen", self.control])
        process = self._process = _ControlProcess(self._world.network, self.control)
        serving = process.spawn(
            lambda: service.serve(replace(arguments, machine=directory.parent), asyncio.Event())
        )
        serving.add_done_callback(lambda _: process.alive and serving.result())
        await eventually(lambda: process.host.handlers)

    async def crash_control_plane(self) -> None:
        self._process.crash()
        await self._process.kill()
        await self._process.store.close()

    def freeze_control_plane(self, seconds: float) -> None:
        self._process.pause()
        asyncio.get_running_loop().call_later(seconds, self._process.resume)

    async def restart_control_plane(self) -> None:
        await self.crash_control_plane()
        await self.start_control_plane()

    async def interrupt(self, operation: Awaitable[object], after_writes: int) -> bool:
        """Run the operation, and crash and restart the control plane right after that many metadata writes.

        Returns False, without a crash, if the operation completes with fewer writes.
        """
        self._process.writes_left = after_writes
        running, crashed = asyncio.ensure_future(operation), asyncio.create_task(self._process.crashed.wait())
        await asyncio.wait([running, crashed], return_when=asyncio.FIRST_COMPLETED)
        self._process.writes_left = -1
        if crashed.cancel():
            await running
            return False
        running.cancel()
        with suppress(asyncio.CancelledError, VolumeError):
            await running
        await self.restart_control_plane()
        return True

    async def ask(self, request: Message, token: str = "") -> Message:
        """Call the RPC that takes this request."""
        (rpc_service,) = request.DESCRIPTOR.file.services_by_name.values()
        (method,) = (each for each in rpc_service.methods if each.input_type is request.DESCRIPTOR)
        path = f"/{rpc_service.full_name}/{method.name}"
        sent = request.SerializeToString()
        if token:
            path, sent = _WITH_TOKEN, f"{token} {path} ".encode() + sent
        reply = await self._operator.call(self.control, path, sent, timeout_s=60.0)
        return GetMessageClass(method.output_type).FromString(reply)

    async def clusters(self) -> dict[str, clusters_pb2.Cluster]:
        """Return the clusters and snapshots, by name."""
        return {each.name: each for each in (await self.ask(clusters_pb2.DescribeRequest())).cluster}

    async def status(self, cluster: str = "main") -> ClusterStatus:
        return (await self.ask(control_pb2.StatusRequest(cluster=cluster))).status

    async def writer_terms(self, cluster: str = "main") -> list[tuple[str, str]]:
        """Return the instance and the reason of each writer term, oldest first."""
        reply = await self.ask(control_pb2.GetWritersRequest(cluster=cluster))
        return [(each.instance, each.reason) for each in reversed(reply.writer)]

    async def clone(self, name: str, source: str = "main", **fields: object) -> None:
        """Create a clone, and wait for the clone's writer."""
        await self.ask(clusters_pb2.MakeClusterRequest(name=name, source=source, with_writer=True, **fields))
        await self.until_serving(name)

    # The instances

    def processes(self, cluster: str | None = "main") -> list[SimInstance]:
        """Return the running instances of a cluster, or of all clusters."""
        running = (each for agent in self.agents.values() for each in agent.instances.values())
        return sorted((it for it in running if cluster in (None, it.cluster)), key=lambda it: it.id)

    def writer(self, cluster: str = "main") -> SimInstance | None:
        """Return the instance that serves as the cluster's writer."""
        return next((it for it in self.processes(cluster) if it.role == "writer" and it.serves), None)

    def rows(self, cluster: str = "main") -> list[str] | None:
        return writer.engine.rows if (writer := self.writer(cluster)) else None

    async def insert(self, row: str, cluster: str = "main") -> None:
        writer = self.writer(cluster)
        assert writer.accepts_writes
        await writer.engine.store(rows=[*writer.engine.rows, row])

    async def until_serving(self, cluster: str = "main") -> None:
        """Wait until all of the cluster's instances serve, and the control plane knows it."""

        async def all_serve() -> bool:
            if not self.writer(cluster):
                return False
            instances = (await self.clusters())[cluster].instance
            return all(each.serves for each in instances) and len(instances) == len(self.processes(cluster))

        await eventually(all_serve)


class World:
    """The simulated network with its deployments, and the invariants that hold across them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.network = Network(random.Random(1))
        self.deployments: list[Deployment] = []
        self.replicates = True
        """Whether secondary regions receive the primary's log."""
        self.invariants: list[Callable[[], None]] = []
        """Assertions that run whenever an instance changes its state."""
        self.violations: list[AssertionError] = []

    async def deploy(
        self, zones: Sequence[str] = ("az1",), second_zone: str = "", files: dict[str, bytes] | None = None
    ) -> Deployment:
        """Start a deployment whose `main` has one instance in each of `zones`; db1 is the writer.

        With `second_zone`, the machine m2 has joined there, and `start_machine` makes it arrive.
        `files` are put into the control plane's directory first.
        """
        deployment = Deployment(self, len(self.deployments) + 1)
        self.deployments.append(deployment)
        await deployment.bootstrap(zones, second_zone)
        for name, content in (files or {}).items():
            (deployment.control_directory / name).write_bytes(content)
        await deployment.start_control_plane()
        deployment.start_machine("m1")
        deployment.gateway = SimGateway(self.network, deployment.control)
        await deployment.until_serving()
        return deployment

    def rows_of(self, topology: GlobalTopology, reader: Deployment) -> list[str] | None:
        """Return the rows that `reader` can replicate from the primary of this topology."""
        control = topology.primary.control
        (source,) = (each for each in self.deployments if each.control == control)
        engines = (
            it.engine for it in source.processes(None) if it.is_primary and it.global_database == topology.id
        )
        is_connected = self.replicates and not self.network.is_cut(control, reader.control)
        return next((each.rows for each in engines), None) if is_connected else None

    def check(self) -> None:
        try:
            for deployment in self.deployments:
                ids = [each.id for each in deployment.processes(None)]
                assert len(ids) == len(set(ids)), f"an instance runs twice: {ids}"
            for invariant in self.invariants:
                invariant()
        except AssertionError as violation:
            self.violations.append(violation)


async def _no_metrics_server(*_: object) -> SimpleNamespace:
    return SimpleNamespace(close=lambda: None)


def _own_transport(*_: object, **__: object) -> Process | None:
    return current_process.get()


class SimWorkers(Workers):
    """Starts no process. A test takes an assigned operation, and speaks for a worker on another machine."""

    assigned: ClassVar[list[Operation]] = []

    def spawn(self, id: str) -> SimpleNamespace:
        return SimpleNamespace(pid=0, kill=lambda: None)

    async def assign(self, child: object, operation: Operation, secrets: str) -> None:
        self.assigned.append(operation)


def _seeded_random() -> random.Random:
    """Give each start of a control plane its own jitter and ids, but the same ones in every run of a test."""
    return random.Random(f"{current_process.get().name} {asyncio.get_running_loop().time()}")


_SIMULATED: Final = {
    service: {"RealClock": SimClock, "serve_metrics": _no_metrics_server},
    wiring: {
        "SocketTransport": _own_transport,
        "RegionTransport": _own_transport,
        "Workers": SimWorkers,
        "random": SimpleNamespace(Random=_seeded_random),
    },
    routing_table: {"RealClock": SimClock},
    leadership: {"SqliteStore": _CrashingStore},
}


def simulated(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run an asynchronous test in virtual time. Its first parameter is a new `World`."""

    async def main(world: World, parameters: dict[str, object]) -> None:
        try:
            await test(world, **parameters)
        finally:
            for deployment in world.deployments:
                await deployment.crash_control_plane()

    @wraps(test)
    def run_test(**parameters: object) -> None:
        trace = Trace(echo=True)  # pytest shows it if the test fails
        trace.capture_events()
        SimWorkers.assigned.clear()
        gc.disable()  # collections during the run would take a fifth of its time
        try:
            with tempfile.TemporaryDirectory(prefix="sixfold-", dir=_IN_MEMORY) as path, replaced(_SIMULATED):
                world = World(Path(path))
                run(main(world, parameters))
        finally:
            gc.enable()
            stop_capturing()
        assert not [*world.violations, *world.network.bugs, *trace.bugs]

    del run_test.__wrapped__  # otherwise pytest would treat it as asynchronous
    run_test.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
    return run_test
