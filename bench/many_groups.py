"""Measures how costs grow with the number of protection groups. --part selects the subject:

control     CPU time of a control plane with 100 storage nodes: while idle, and when a node is lost. Its loop and its
            metadata are real. The nodes and the clock are simulated, and a new copy is full at once. Takes a minute or two.
node        CPU time of one storage node with empty segments: for an open, a fork, and its periodic work. Takes a minute.
deployment  A real deployment with small groups: TPC-B, idle CPU, failover and forks. Takes minutes for each size.
"""

import argparse
import asyncio
import random
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import uvloop
from google.protobuf.message import Message
from prometheus_client import CollectorRegistry

from bench import many_groups_deployment, many_groups_node
from bench.script import parser_of, positive, report
from bench.tables import TextTable
from clients.storage import STORAGE
from control_plane.machines.containers import ContainerMachines
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.health import RepairTimeouts
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.models.core import Node, NodeId, segments_by_node
from control_plane.state.state import State
from control_plane.status.gauges import Gauges
from control_plane.storage_controller import CLUSTER_EVERY_S, IDLE_EVERY_S, POLL_S_MAX, StorageController
from control_plane.volumes.controller import Volumes
from control_plane.volumes.placement_rules import place
from control_plane.volumes.repair_controller import RepairController
from proto import storage_pb2 as pb
from runtime import logs
from volume.errors import PeerUnavailable
from volume.ids import GroupId
from volume.limits import SEGMENT_SIZE_BYTES
from volume.quorum import COPIES

NODES: Final = 100
GROUPS_PER_VOLUME: Final = 500
IDLE_ROUNDS: Final = 4
LOST: Final = NodeId("s1")
COLUMNS: Final = (
    "Groups",
    "CPU of an idle round (share of a core)",
    "Copies lost",
    "Rounds",
    "CPU until repaired",
)

PARTS: Final[dict[str, tuple[str, tuple[str, ...], list[int]]]] = {
    "control": ("many-groups", COLUMNS, [1000, 10_000]),
    "node": ("many-groups-node", many_groups_node.COLUMNS, [10, 100, 1000, 13_108]),
    "deployment": ("many-groups-deployment", many_groups_deployment.COLUMNS, [1, 100, 1000]),
}
"""Each part's section of the page, its columns, and its default numbers of groups."""


class World:
    """The simulated storage nodes, as a transport, and the simulated clock."""

    def __init__(self, state: State) -> None:
        self.now_s = 0.0
        self.cpu_s = 0.0
        """The CPU time that the simulated nodes have used."""
        self.segments: dict[str, dict[tuple[int, int], pb.SegmentStatus]] = {it.id: {} for it in state.nodes}
        for volume in state.volumes():
            for group in volume.groups:
                for each in group.members:
                    self._make(each.node, volume.id, group.id, each.slot, pb.SegmentStatus.OK)

    def now(self) -> float:
        return self.now_s

    monotonic = now

    def _make(self, node: str, volume: int, group: int, slot: int, state: Any) -> None:
        self.segments[node][volume, group] = pb.SegmentStatus(
            volume=volume, group=group, slot=slot, scl=1000, known_vdl=1000, membership_epoch=1, state=state
        )

    async def call(self, address: str, method: str, request: bytes, timeout_s: float) -> bytes:
        if address not in self.segments:
            raise PeerUnavailable(f"{address} is lost")
        began_s = time.process_time()
        reply = self._answer(address, method, request).SerializeToString()
        self.cpu_s += time.process_time() - began_s
        return reply

    def _answer(self, node: str, method: str, request: bytes) -> Message:
        if method == STORAGE.method(pb.NodeStatusRequest):
            return pb.NodeStatusReply(segment=self.segments[node].values(), free_bytes=1 << 40)
        if method == STORAGE.method(pb.CreateSegmentRequest):
            made = pb.CreateSegmentRequest.FromString(request)
            self._make(node, made.volume, made.group, made.slot, pb.SegmentStatus.FILLING)
            return pb.CreateSegmentReply()
        if method == STORAGE.method(pb.DropSegmentRequest):
            dropped = pb.DropSegmentRequest.FromString(request)
            self.segments[node].pop((dropped.volume, dropped.group), None)
            return pb.DropSegmentReply()
        told = pb.SetMembershipRequest.FromString(request).membership
        if (segment := self.segments[node].get((told.volume, told.group))) is None:
            raise PeerUnavailable("no such segment yet")
        segment.membership_epoch = told.epoch
        if not any(each.node == node and each.filling for each in told.member):
            segment.state = pb.SegmentStatus.OK
        return pb.SetMembershipReply(scl=segment.scl, keeps_lease=True)


def cluster_of(groups: int) -> State:
    """Build the metadata of a deployment with two nodes per machine, and volumes of 5 TB."""
    nodes = [
        Node(NodeId(f"s{n}"), f"az{n // 2 % 3 + 1}", f"s{n}", machine=f"m{n // 2}") for n in range(NODES)
    ]
    state, load = rules.put_nodes(State(), nodes, ()), segments_by_node(())
    for number in range(groups):
        name, group = f"v{number // GROUPS_PER_VOLUME}", GroupId(number % GROUPS_PER_VOLUME)
        members = [replace(each, created=True) for each in place(nodes, load, {it.id for it in nodes})]
        load.update(each.node for each in members)
        state = rules.add_group(rules.create_volume(state, name, SEGMENT_SIZE_BYTES), name, group, members)
    return state


async def measure(groups: int, folder: Path) -> list[str]:
    metadata = Metadata(SqliteStore(folder / f"{groups}.db"))
    world: Any = World(await metadata.change(lambda _: cluster_of(groups)))
    rpc_clients = RpcClients(world)
    node_poller = NodePoller(rpc_clients, metadata, world)
    volumes = Volumes(metadata, rpc_clients, node_poller, world)
    repairs = RepairController(
        metadata, rpc_clients, node_poller, world, RepairTimeouts(), volumes.is_creating
    )
    gauges = Gauges(CollectorRegistry(), metadata)
    supervisor = StorageController(
        node_poller,
        volumes,
        repairs,
        ContainerMachines(metadata, world),
        gauges,
        None,
        world,
        random.Random(),
    )

    async def one_round(pause_s: float) -> float:
        began_s = time.process_time() - world.cpu_s
        await node_poller.poll(60 * POLL_S_MAX)
        await supervisor.reconcile()
        await volumes.are_settled()
        world.now_s += pause_s
        return float(time.process_time() - world.cpu_s - began_s)

    idle_s = min([await one_round(IDLE_EVERY_S) for _ in range(IDLE_ROUNDS)])
    lost = len(world.segments.pop(LOST))
    for _ in range(2):  # until the node counts as lost
        await one_round(RepairTimeouts().unreachable_s / 2)
    rounds = []
    while segments_by_node((await metadata.state()).volumes())[LOST]:
        rounds.append(await one_round(CLUSTER_EVERY_S))
    await metadata.close()
    idle = f"{1000 * idle_s:.0f} ms ({100 * idle_s / IDLE_EVERY_S:.1f} %)"
    return [f"{groups:,}", idle, str(lost), str(len(rounds)), f"{sum(rounds):.1f} s"]


def measure_all(settings: argparse.Namespace, counts: list[int], table: TextTable, folder: Path) -> None:
    logs.configure(folder / "events.log")
    for groups in counts:
        if settings.part == "deployment":
            row = many_groups_deployment.measure(
                groups, folder, settings.base_port, settings.nodes, settings.volume_mib
            )
        elif settings.part == "node":
            row = uvloop.run(many_groups_node.measure(groups, folder))
        else:
            row = asyncio.run(measure(groups, folder))
        table.add(*row)


def main() -> int:
    parser = parser_of("bench.many_groups", __doc__)
    parser.add_argument("groups", type=positive, nargs="*", help="the numbers of groups to measure")
    parser.add_argument("--part", choices=PARTS, default="control", help="(default %(default)s)")
    parser.add_argument(
        "--nodes", type=positive, default=COPIES, help="of the deployment (default %(default)s)"
    )
    parser.add_argument(
        "--volume-mib", type=positive, default=1600, help="of all its groups together (default %(default)s)"
    )
    settings = parser.parse_args()
    section, columns, counts = PARTS[settings.part]
    table = TextTable(columns)
    return report(
        {section: [table]}, settings, partial(measure_all, settings, settings.groups or counts, table)
    )


if __name__ == "__main__":
    raise SystemExit(main())
