"""The part of this benchmark that measures one storage node with empty segments and no background work.

The node, its disk and its sockets are real. Its clients run in the same process, so their CPU time is included.
"""

import random
import time
from collections.abc import Awaitable
from pathlib import Path
from typing import Final

from bench.harness.errors import BenchFailed
from control_plane.probes.rpc_clients import RpcClients
from control_plane.probes.segment_batches import SegmentBatches
from control_plane.state.models.core import Group, Node, NodeId, Origin, PlacedVolume, SlotHolder
from control_plane.state.volumes.fork_points import ANY_TIME, Bound
from runtime.clock import RealClock
from runtime.files.disk import RealDisk
from runtime.rpc.socket_transport import SocketTransport
from storage_node.node import StorageNode
from storage_node.rpc.server import StorageService
from storage_node.store.segment_store import SegmentStore
from volume.errors import VolumeError
from volume.ids import LSN_ZERO, Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.limits import LSN_ALLOCATION_LIMIT
from volume.quorum import COPIES
from volume.quorum_set import Member, QuorumSet
from volume.timeline import EMPTY_TIMELINE
from volume_client.segment_calls import AskedSegment, SegmentCalls

COLUMNS: Final = ("Segments", "CPU of an open", "Heartbeat", "Status poll", "Idle compaction round", "Fork")

_SOURCE, _FORK = VolumeId(1), VolumeId(2)
_TIMELINE: Final = EMPTY_TIMELINE.annul(Epoch(1), LSN_ZERO, Lsn(LSN_ALLOCATION_LIMIT))
_STATUS_S: Final = 600.0


class _Operations:
    """The measured operations, as the writer and the control plane request them."""

    def __init__(self, node: StorageNode, transport: SocketTransport, address: str, groups: int) -> None:
        self._node, self._transport, self._address = node, transport, address
        self._rpc_clients = RpcClients(transport)
        self._groups = list(map(GroupId, range(groups)))
        self._members = QuorumSet(1, tuple(Member(n, f"s{n}", address, f"az{n // 2}") for n in range(COPIES)))
        for group in self._groups:
            node.host.add(SegmentStore(node.host.disk, node.id, _SOURCE, SegmentId(group, 0), self._members))

    async def open(self) -> None:
        def check(_: AskedSegment, reply: object) -> None:
            if isinstance(reply, VolumeError):
                raise reply

        calls = SegmentCalls(self._transport, _SOURCE, _TIMELINE.epoch)
        asked = [AskedSegment(group, self._members.members[0], 1) for group in self._groups]
        await calls.promise_all(asked, check)
        await calls.install_all(_TIMELINE, LSN_ZERO, asked, check)

    async def heartbeat(self) -> None:
        self._node.leases.grant(_SOURCE, _TIMELINE.epoch)
        self._node.take(_SOURCE, _TIMELINE.epoch, [], LSN_ZERO, LSN_ZERO)

    async def poll(self) -> None:
        await self._rpc_clients.node_status(self._address, _STATUS_S)

    async def fork(self) -> None:
        nodes = {NodeId(it.node): Node(NodeId(it.node), it.az, it.address) for it in self._members.members}
        holders = tuple(SlotHolder(slot, node) for slot, node in enumerate(nodes))
        source, fork = (
            SegmentBatches(self._rpc_clients, id, nodes[holders[0].node]) for id in (_SOURCE, _FORK)
        )
        await source.tails(self._groups)
        await source.commits(self._groups, Bound(LSN_ZERO, ANY_TIME), _TIMELINE)
        await self._rpc_clients.pin(_SOURCE, "fork", LSN_ZERO, self._address)

        def check(_: object, error: VolumeError | None) -> None:
            if error is not None:
                raise BenchFailed(f"fork: {error}")

        origin = Origin(_SOURCE, LSN_ZERO, Epoch(1), _TIMELINE.annul(Epoch(2), LSN_ZERO, Lsn(2**40)))
        groups = tuple(Group(id, Epoch(1), holders, inherited_end=LSN_ZERO) for id in self._groups)
        volume = PlacedVolume(_FORK, "fork", 0, Epoch(2), "", groups, origin)
        await fork.create(volume, dict.fromkeys(self._groups, holders[0]), nodes, check)


async def _cpu_of(work: Awaitable[object]) -> str:
    began_s = time.process_time()
    await work
    return f"{1000 * (time.process_time() - began_s):,.1f} ms"


async def measure(groups: int, folder: Path) -> list[str]:
    transport = SocketTransport()
    node = StorageNode("s0", "az0", RealDisk(folder / str(groups)), transport, RealClock(), random.Random(1))
    await node.open()
    server = await transport.serve("127.0.0.1:0", StorageService(node).handlers())
    try:
        operations = _Operations(node, transport, server.address, groups)
        await operations.poll()  # connects
        row = [f"{groups:,}", await _cpu_of(operations.open())]
        for repeated in (operations.heartbeat, operations.poll, node.compactor.compact_all):
            await repeated()  # fills the caches
            row.append(await _cpu_of(repeated()))
        return [*row, await _cpu_of(operations.fork())]
    except VolumeError as error:
        raise BenchFailed(f"{groups:,} segments: {error}") from error
    finally:
        await transport.close()
        await server.stop()
        await node.stop()
