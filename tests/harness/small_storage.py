"""Six storage nodes and a control plane in the test's own process and on its own event loop.

They are the real ones, on the simulated disks and the simulated network of tests/simulation without delays.
For tests that need real time: a real mount, a real database engine. The fast paths also need real sockets.
"""

import random
from pathlib import Path
from typing import Final

from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.rpc import ControlServer, own_status
from control_plane.state import rules
from control_plane.state.models.core import Node, NodeId
from control_plane.volumes.controller import Volumes
from control_plane.volumes.forks import Forks
from runtime.clock import RealClock
from runtime.rpc.socket_transport import SocketTransport
from runtime.rpc.transport import Handlers, Server, Transport
from runtime.system.worker_threads import Workers
from storage_node.native_reads import native_reads
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from tests.harness.machines import no_machines
from tests.harness.waiting import wait_until_async
from tests.simulation.process import Process
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import Network
from volume.limits import LEASE_S, MIB
from volume.quorum import COPIES, WRITE_QUORUM
from volume_client.control_client import VolumeControl
from volume_client.view import ReadSnapshot
from volume_client.volume import Volume, VolumeSettings

ZONES: Final = {"s1": "az1", "s2": "az1", "s3": "az2", "s4": "az2", "s5": "az3", "s6": "az3"}

_CONTROL: Final = "control:1"
_ENOUGH_TO_STALL: Final = COPIES - WRITE_QUORUM + 1


class SkippingClock(RealClock):
    """A real clock that can skip ahead, so that a test need not wait for a writer's lease to expire."""

    def __init__(self) -> None:
        self._passed_s = 0.0

    def let_pass(self, seconds: float) -> None:
        self._passed_s += seconds

    def monotonic(self) -> float:
        return super().monotonic() + self._passed_s


class SmallStorage:
    """The storage nodes and the control plane of one volume."""

    def __init__(self, *, group_bytes: int = 64 * MIB, sockets: SocketTransport | None = None) -> None:
        """With `sockets`, loopback replaces the simulated network."""
        self.servers: dict[str, Server] = {}
        self._sockets = sockets
        self.clock = SkippingClock()
        self.rng = random.Random(1)
        self._group_bytes = group_bytes
        self._network = Network(self.rng)
        self._network.faults.latency_s = (0.0, 0.0)
        self._nodes: dict[str, StorageNode] = {}
        self._writers = 0

    async def start(self) -> None:
        for name in ZONES:
            await self._start_node(name)
        await self._start_control()
        self.clock.let_pass(LEASE_S)  # a new control plane waits for leases that it cannot know

    async def stop(self) -> None:
        self.heal()
        for node in self._nodes.values():
            await node.stop()
        await self._volumes.close()
        await self._poller.close()
        await self._metadata.close()
        if self._sockets:
            await self._sockets.close()
            for server in self.servers.values():
                await server.stop()
        assert not self._network.bugs, self._network.bugs

    async def open(self, cache_bytes: int = 64 * MIB, workers: Workers | None = None) -> Volume:
        """Another writer opens the volume. The one before is fenced, and its lease over."""
        self._writers += 1
        name = f"w{self._writers}"
        control = self._control_of(name)
        self.clock.let_pass(LEASE_S)
        settings = VolumeSettings(az="az1", cache_bytes=cache_bytes, workers=workers)
        return await Volume.open(control, self.clock, self.rng, settings)

    async def open_snapshot(self, volume: Volume) -> ReadSnapshot:
        """Open a read snapshot of the volume's current state, with the smallest page cache."""
        return await ReadSnapshot.open(
            self._control_of("reader"), self.clock, self.rng, volume.read_point(), "az2", 0
        )

    def _control_of(self, name: str) -> VolumeControl:
        return VolumeControl(self._host(name), self.servers["control"].address, name)

    def _host(self, name: str) -> Transport:
        return self._sockets or self._network.host(name, Process(name))

    async def _serve(self, host: Transport, name: str, handlers: Handlers) -> None:
        self.servers[name] = await host.serve("127.0.0.1:0" if self._sockets else f"{name}:1", handlers)

    def lose_the_write_quorum(self) -> None:
        """The writer and three of the six no longer hear each other: no commit is acknowledged."""
        writer = f"w{self._writers}"
        for name in list(self._nodes)[:_ENOUGH_TO_STALL]:
            self._network.cut(writer, name)
            self._network.cut(name, writer)

    def heal(self) -> None:
        self._network.heal()

    async def _start_node(self, name: str) -> None:
        disk = SimDisk(self.rng)
        disk.faults.sync_s = (0.0, 0.0)
        host = self._host(name)
        node = self._nodes[name] = StorageNode(name, ZONES[name], disk, host, self.clock, self.rng)
        await node.open()
        # Threads cannot read simulated files, so they serve a segment only until its first flush.
        threads = native_reads() if self._sockets else None
        await self._serve(host, name, StorageService(node, threads).handlers())
        node.start()

    async def _start_control(self) -> None:
        """Without its supervisor: nothing is replaced that a test has cut off."""
        host = self._host("control")
        self._metadata = Metadata(SqliteStore(Path(":memory:")))
        await self._metadata.change(
            rules.put_nodes,
            [Node(NodeId(name), az, self.servers[name].address) for name, az in ZONES.items()],
            [],
        )
        rpc_clients = RpcClients(host)
        self._poller = NodePoller(rpc_clients, self._metadata, self.clock)
        self._volumes = Volumes(self._metadata, rpc_clients, self._poller, self.clock)
        own = own_status("control", _CONTROL)
        self.forks = Forks(self._metadata, rpc_clients, self._volumes)
        clusters = Clusters(rpc_clients, self._metadata, self._poller, self.forks, no_machines(), self.clock)
        server = ControlServer(
            own,
            "small",
            self._metadata,
            self._volumes,
            self._poller,
            rpc_clients,
            clusters,
            no_machines(),
            lambda: None,
        )
        await self._serve(
            host,
            "control",
            server.handlers(
                ClusterController(self._metadata, clusters, no_machines(), self._poller.deployment_clock)
            ),
        )
        await wait_until_async(self._all_nodes_answer)
        await self._volumes.create_main(self._group_bytes)

    async def _all_nodes_answer(self) -> bool:
        """The first group needs that. A poll gives each node only a second, which a busy machine may need to connect."""
        await self._poller.poll(30.0)
        return len(self._poller.answering()) == len(ZONES)
