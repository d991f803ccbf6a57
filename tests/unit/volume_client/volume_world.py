"""Volumes on real storage nodes and a real control plane, in virtual time."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import pytest

from control_plane.clusters.control_rpc import ControlClusterHandlers
from control_plane.clusters.controller import ClusterController
from control_plane.clusters.lifecycle import Clusters
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.rpc import ControlServer, own_status
from control_plane.state import rules
from control_plane.state.models.core import Group, Node, NodeId, Reason, SlotHolder
from control_plane.volumes.controller import Volumes
from control_plane.volumes.forks import Forks
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from tests.harness.waiting import wait_until_async
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.sim_transport import Host, Network
from tests.simulation.virtual_loop import run
from volume.ids import Epoch, GroupId, Lsn, PageNumber, VolumeId
from volume.limits import LEASE_S, PAGE_SIZE_BYTES
from volume.quorum_set import QuorumSet
from volume_client.control_client import VolumeControl
from volume_client.volume import Volume, VolumeSettings
from volume_client.writing.node_client import NodeClient

ZONES: Final = {
    **{"a": "az1", "b": "az1", "c": "az2", "d": "az2", "e": "az3", "f": "az3"},
    **{"g": "az3"},
}
VOLUME: Final = VolumeId(1)
GROUP: Final = GroupId(0)
CONTROL: Final = "control:1"
SEGMENT_BYTES = 1 << 24


class World:
    """Seven storage nodes and a control plane with the volume `main`, on a simulated network."""

    def __init__(self) -> None:
        self.rng = random.Random(1)
        self.network = Network(self.rng)
        self.nodes: dict[str, StorageNode] = {}
        self.disks: dict[str, SimDisk] = {}
        self.metadata = Metadata(SqliteStore(Path(":memory:")))

        self.pages: dict[Lsn, bytes] = {}
        """What page 1 held after each `commit`."""
        self.times_us: dict[Lsn, int] = {}
        """The time of each `commit`."""

    async def start(self) -> None:
        for name, az in ZONES.items():
            self.disks[name] = SimDisk(self.rng)
            await self.start_node(name, az)
        host = self.network.host("control", Process("control"))
        everybody = [Node(NodeId(name), az, f"{name}:1") for name, az in ZONES.items()]
        await self.metadata.change(rules.put_nodes, everybody[:6], [])
        self.rpc_clients = RpcClients(host)
        node_poller = self.node_poller = NodePoller(self.rpc_clients, self.metadata, SimClock())
        self.volumes = Volumes(self.metadata, self.rpc_clients, node_poller, SimClock())
        self.forks = Forks(self.metadata, self.rpc_clients, self.volumes)
        own = own_status("control", CONTROL)
        machines = MachineRegistry(self.metadata, SimClock())
        self.clusters = Clusters(
            self.rpc_clients, self.metadata, node_poller, self.forks, machines, SimClock()
        )
        self.controller = ClusterController(
            self.metadata, self.clusters, machines, node_poller.deployment_clock
        )
        edge = ControlServer(
            own,
            "w",
            self.metadata,
            self.volumes,
            node_poller,
            self.rpc_clients,
            self.clusters,
            machines,
            lambda: None,
        )
        await host.serve(CONTROL, edge.handlers(self.controller))
        await node_poller.poll(1.0)
        await self.volumes.create_main(SEGMENT_BYTES)
        await self.metadata.change(rules.put_nodes, everybody, [])
        await asyncio.sleep(2 * LEASE_S)  # leases from before the start have expired
        await node_poller.poll(1.0)

    async def start_node(self, name: str, az: str, host: str = "") -> None:
        where = self.network.host(host or name, Process(name))
        node = self.nodes[name] = StorageNode(name, az, self.disks[name], where, SimClock(), self.rng)
        await node.open()
        await where.serve(f"{host or name}:1", StorageService(node).handlers())
        node.start()

    async def restart_node(self, name: str) -> None:
        """Stop the node's process, and start a new one."""
        await self.nodes.pop(name).stop()
        self.network.kill(name)
        self.disks[name] = self.disks[name].kill()
        await self.start_node(name, ZONES[name])

    async def stop(self) -> None:
        for node in self.nodes.values():
            await node.stop()
        await self.volumes.close()
        await self.metadata.close()
        assert not self.network.bugs, self.network.bugs

    # Instances

    def control_of(self, instance: str, volume: str = "main") -> tuple[VolumeControl, Host]:
        host = self.network.host(instance, Process(instance))
        return VolumeControl(host, CONTROL, instance, volume), host

    def handlers(self) -> ControlClusterHandlers:
        """The handlers of the `Clusters` service, and those of `Control` that change clusters."""
        return ControlClusterHandlers(
            self.metadata,
            self.node_poller,
            self.clusters,
            self.controller,
            self.clusters._machines,
            SimClock(),
        )

    async def open(
        self, instance: str, volume: str = "main", cache_bytes: int = 1 << 20, *, alone: bool = True
    ) -> Volume:
        """With `alone`, wait until the leases of older writers have expired."""
        control, _ = self.control_of(instance, volume)
        settings = VolumeSettings(az="az1", cache_bytes=cache_bytes)
        opened = await Volume.open(control, SimClock(), self.rng, settings)
        if alone:
            await opened.lease.alone()
        return opened

    async def commit(self, volume: Volume) -> None:
        """Change page 1, durably."""
        lsn = commit(volume)
        self.pages[lsn] = volume.get(ONE) or b""
        self.times_us[lsn] = int(1e6 * SimClock().now())
        await volume.durable(lsn)

    async def hangs(self, volume: Volume) -> None:
        """Check that a commit finds no write quorum."""
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(LEASE_S):
                await self.commit(volume)

    def cut(self, instance: str, *others: str) -> None:
        """Partition the instance from these hosts, in both directions."""
        for other in others:
            self.network.cut(instance, other)
            self.network.cut(other, instance)

    # Members

    async def group(self) -> Group:
        return (await self.metadata.state()).volume("main").groups[0]

    async def begin(self, slot: int, node: str) -> None:
        group = await self.group()
        await self.metadata.change(
            rules.begin_change, "main", GROUP, group.membership_epoch, slot, NodeId(node), Reason.REPAIR
        )
        await self.volumes.create_missing()

    async def end(self, slot: int, *, keep_new: bool = True) -> None:
        group = await self.group()
        await self.metadata.change(
            rules.end_change, "main", GROUP, group.membership_epoch, slot, keep_new=keep_new
        )

    async def tell(self, *names: str) -> None:
        """Send the membership to these members or, without names, to all."""
        volume, group = (await self.metadata.state()).volume("main"), await self.group()
        by_id = {node.id: node for node in (await self.metadata.state()).nodes}
        asked = [member for member in group.members if not names or member.node in names]
        await asyncio.gather(*(self._tell(volume, group, member, by_id) for member in asked))

    async def _tell(self, volume, group: Group, member: SlotHolder, nodes: dict[NodeId, Node]) -> None:  # type: ignore[no-untyped-def]
        await self.rpc_clients.set_membership(volume, group, member, nodes, Epoch(0))


def in_world(work: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        world = World()
        await world.start()
        await work(world)
        await world.stop()

    run(main())


ONE: Final = PageNumber(1)


def page(text: str) -> bytes:
    return text.encode().ljust(PAGE_SIZE_BYTES, b".")


def commit(volume: Volume) -> Lsn:
    """Change page 1."""
    return volume.commit({ONE: page(f"after {volume.last_lsn}")})


# Accessors for a volume's internal state


def members(volume: Volume) -> QuorumSet:
    return volume._log.frontier.groups[GROUP]


def scl(volume: Volume) -> dict[str, Lsn]:
    """Return the SCLs of group 0 that the writer knows."""
    return volume._log.frontier.scl[GROUP]


def holds(volume: Volume) -> bool:
    """Does the writer hold its lease?"""
    return SimClock().monotonic() < volume.lease.expiry_s


def clients(volume: Volume) -> dict[str, NodeClient]:
    return volume._nodes.clients


async def soon(condition: Callable[[], bool], within_s: float = 5.0) -> None:
    await wait_until_async(condition, within_s, interval_s=0.05)
