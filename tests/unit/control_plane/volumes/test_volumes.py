"""Epoch grants and segment placement, against storage nodes that are a dictionary."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

from clients.instance import INSTANCE
from clients.storage import STORAGE
from cluster.writer_term import WriterTerm
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.state import rules
from control_plane.state.models.core import Node, NodeId, Reason, SlotHolder
from control_plane.status.gauges import Gauges
from control_plane.volumes.controller import FIRST_NODES_S, Volumes
from proto import instance_pb2, storage_pb2
from runtime.clock import RealClock
from runtime.rpc.transport import Handlers, Server, Stream
from tests.harness.machines import no_machines
from tests.harness.waiting import wait_until_async
from volume.errors import InvalidRequest, PeerUnavailable, QuorumLost, SegmentFailed, StaleEpoch
from volume.ids import Epoch, GroupId, VolumeId
from volume.limits import LEASE_S

CREATE_SEGMENT = STORAGE.method(storage_pb2.CreateSegmentRequest)
INSTANCE_STATUS = INSTANCE.method(instance_pb2.StatusRequest)
NODE_STATUS = STORAGE.method(storage_pb2.NodeStatusRequest)

NODES = [Node(NodeId(f"s{i + 1}"), f"az{i // 2 + 1}", f"h:{i}") for i in range(6)]


class StorageNodes:
    """A transport to six nodes that record which segments they were asked to create."""

    def __init__(self) -> None:
        self.down: set[str] = set()
        self.slow: set[str] = set()
        self.broken: set[str] = set()
        """The nodes whose disk has failed, and that report it."""
        self.full: set[str] = set()
        """The nodes whose disk is full, which is not known yet."""
        self.hurry = asyncio.Event()
        self.created: dict[str, set[tuple[int, int]]] = {}
        self.asked: list[tuple[str, storage_pb2.CreateSegmentRequest]] = []

    async def call(self, address: str, method: str, request: bytes, *, timeout_s: float) -> bytes:
        if address in self.down:
            raise PeerUnavailable(f"call {address}: nobody there")
        if address in self.slow:
            await self.hurry.wait()
        assert method in (CREATE_SEGMENT, NODE_STATUS), f"{method} is not {INSTANCE_STATUS}"
        if method == CREATE_SEGMENT:
            if address in self.broken | self.full:
                raise SegmentFailed(f"create at {address}: [Errno 28] No space left on device")
            wanted = storage_pb2.CreateSegmentRequest.FromString(request)
            assert len({member.slot for member in wanted.member}) == 6
            self.asked.append((address, wanted))
            self.created.setdefault(address, set()).add((wanted.group, wanted.slot))
        if address in self.broken:
            return storage_pb2.NodeStatusReply(failed="hot log: [Errno 5] disk").SerializeToString()
        return b""

    def open_stream(self, address: str, method: str) -> Stream:
        raise NotImplementedError

    async def serve(self, address: str, handlers: Handlers) -> Server:
        raise NotImplementedError

    async def close(self) -> None: ...


class ManualClock(RealClock):
    """A clock that advances only when a test says so."""

    at_s = 100.0

    def monotonic(self) -> float:
        return self.at_s


class Cluster:
    """The volume controller with its metadata and storage nodes."""

    def __init__(self, path: Path) -> None:
        self.clock = ManualClock()
        self.storage = StorageNodes()
        self.metadata = Metadata(SqliteStore(path))
        rpc_clients = RpcClients(self.storage)
        self.node_poller = NodePoller(rpc_clients, self.metadata, RealClock())
        self.volumes = Volumes(self.metadata, rpc_clients, self.node_poller, self.clock)

    async def begin(self) -> None:
        await self.metadata.change(rules.put_nodes, NODES, [])
        await self.node_poller.poll(1.0)
        if self.storage.down:
            self.clock.at_s += FIRST_NODES_S
        await self.volumes.create_main(1 << 20)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path / "metadata.db")
    yield cluster
    await cluster.volumes.close()
    await cluster.node_poller.close()
    await cluster.metadata.close()


async def created(cluster: Cluster) -> list[int]:
    return [group.created_count for group in (await cluster.metadata.state()).volume("main").groups]


async def test_the_first_volume_is_placed_on_six_nodes_and_opened(cluster: Cluster) -> None:
    await cluster.begin()
    assert {slot for made in cluster.storage.created.values() for _, slot in made} == set(range(6))
    opened = await cluster.volumes.open("main", "w1")
    assert (opened.id, opened.epoch, opened.writer, await created(cluster)) == (1, 1, "w1", [6])


async def test_nodes_that_are_late_at_the_start_are_waited_for(cluster: Cluster) -> None:
    cluster.storage.down = {"h:5"}
    await cluster.metadata.change(rules.put_nodes, NODES, [])
    await cluster.node_poller.poll(1.0)
    await cluster.volumes.create_main(1 << 20)
    assert await created(cluster) == []
    cluster.storage.down = set()
    await cluster.node_poller.poll(1.0)
    await cluster.volumes.create_main(1 << 20)
    assert await created(cluster) == [6]


async def test_three_voters_are_enough_to_open_while_the_others_are_refilled(
    cluster: Cluster,
) -> None:
    await cluster.begin()
    for slot in range(3):
        node = NodeId(f"s{slot + 1}")
        await cluster.metadata.change(
            rules.begin_change, "main", GroupId(0), Epoch(slot + 1), slot, node, Reason.REPAIR
        )
    assert (await cluster.volumes.open("main", "w1")).epoch == 1


async def test_without_enough_nodes_there_is_no_group_and_no_epoch(cluster: Cluster) -> None:
    await cluster.metadata.change(rules.put_nodes, NODES[:5], [])
    cluster.clock.at_s += FIRST_NODES_S
    with pytest.raises(QuorumLost):
        await cluster.volumes.create_main(1 << 20)
    with pytest.raises(QuorumLost):
        await cluster.volumes.open("main", "w1")
    assert (await cluster.metadata.state()).volume("main").epoch == 0


async def test_four_segments_are_enough_and_no_empty_one_is_created_after_that(cluster: Cluster) -> None:
    cluster.storage.down = {"h:4", "h:5"}
    await cluster.begin()
    assert (await cluster.volumes.open("main", "w1")).epoch == 1
    assert await created(cluster) == [4]
    cluster.storage.down = set()
    await cluster.node_poller.poll(1.0)
    await cluster.volumes.create_missing()
    assert await created(cluster) == [4], "the others are filled, as replacements"


async def test_three_segments_are_not_enough_and_the_others_follow(cluster: Cluster) -> None:
    cluster.storage.down = {"h:3", "h:4", "h:5"}
    await cluster.begin()
    assert await created(cluster) == [3]
    cluster.storage.down = set()
    await cluster.node_poller.poll(1.0)
    await cluster.volumes.create_missing()
    assert await created(cluster) == [6]


async def test_three_segments_are_not(cluster: Cluster) -> None:
    cluster.storage.down = {"h:3", "h:4", "h:5"}
    await cluster.begin()
    with pytest.raises(QuorumLost):
        await cluster.volumes.open("main", "w1")
    assert (await cluster.metadata.state()).volume("main").epoch == 0


async def test_a_writer_that_is_replaced_while_segments_are_made_gets_no_epoch(cluster: Cluster) -> None:
    cluster.storage.down = {"h:3", "h:4", "h:5"}
    await cluster.begin()
    cluster.storage.down, cluster.storage.slow = set(), {"h:3", "h:4", "h:5"}
    await cluster.metadata.change(rules.promote, "main", WriterTerm(1, "w1", "the first writer", 0.0))
    opening = asyncio.create_task(cluster.volumes.open("main", "w1"))
    main = (await cluster.metadata.state()).volume("main").id
    await wait_until_async(
        lambda: cluster.volumes.is_creating(main, GroupId(0), NodeId("s4")), 10, interval_s=0
    )
    await cluster.metadata.change(rules.promote, "main", WriterTerm(2, "w2", "w1 is lost", 0.0))
    cluster.storage.hurry.set()
    with pytest.raises(StaleEpoch, match="w2 writes it, not w1"):
        await opening
    assert (await cluster.metadata.state()).volume("main").epoch == 0


async def test_a_group_is_added_once_however_often_it_is_asked_for(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    asked = [cluster.volumes.add_group("main", GroupId(1), Epoch(1)) for _ in range(3)]
    volumes = await asyncio.gather(*asked)
    assert [len(volume.groups) for volume in volumes] == [2, 2, 2]
    assert await created(cluster) == [6, 6]


async def test_a_group_begun_before_a_crash_is_finished_when_asked_again(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    cluster.storage.down = {node.address for node in NODES}
    with pytest.raises(QuorumLost):
        await cluster.volumes.add_group("main", GroupId(1), Epoch(1))
    cluster.storage.down = {"h:0"}
    await cluster.volumes.add_group("main", GroupId(1), Epoch(1))
    assert await created(cluster) == [6, 5]


NINE = [*NODES, *(Node(NodeId(f"t{az}"), f"az{az}", f"h:{5 + az}") for az in (1, 2, 3))]


@pytest.mark.parametrize("known", [True, False], ids=["failed", "full"])
async def test_a_volume_grows_onto_healthy_disks(cluster: Cluster, known: bool) -> None:
    """One node in each zone is unhealthy, and holds the least because its segments have moved."""
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    await cluster.metadata.change(rules.put_nodes, NINE, [])
    (cluster.storage.broken if known else cluster.storage.full).update({"h:6", "h:7", "h:8"})
    await cluster.node_poller.poll(1.0)
    if not known:
        await cluster.metadata.change(
            rules.begin_change, "main", GroupId(0), Epoch(1), 0, NodeId("t1"), Reason.REPAIR
        )
        await cluster.metadata.change(
            rules.begin_change, "main", GroupId(0), Epoch(2), 2, NodeId("t2"), Reason.REPAIR
        )
        await cluster.metadata.change(
            rules.begin_change, "main", GroupId(0), Epoch(3), 4, NodeId("t3"), Reason.REPAIR
        )
        await cluster.volumes.create_missing()
        assert cluster.node_poller.refusing() == {"t1", "t2", "t3"}
        for slot in (0, 2, 4):
            await cluster.metadata.change(
                rules.end_change, "main", GroupId(0), Epoch(4 + slot // 2), slot, keep_new=False
            )
    await cluster.volumes.add_group("main", GroupId(1), Epoch(1))
    assert await created(cluster) == [6, 6]
    assert (await cluster.volumes.open("main", "w1")).epoch == 2


async def test_a_node_that_could_not_make_a_segment_is_noted(
    cluster: Cluster,
) -> None:
    cluster.storage.full = {"h:5"}
    await cluster.begin()
    assert (await created(cluster), cluster.node_poller.refusing()) == ([5], {"s6"})


async def test_only_the_newest_writer_may_add_a_group(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    await cluster.volumes.open("main", "w2")
    with pytest.raises(StaleEpoch):
        await cluster.volumes.add_group("main", GroupId(1), Epoch(1))
    with pytest.raises(InvalidRequest):
        await cluster.volumes.add_group("main", GroupId(1), Epoch(3))
    with pytest.raises(InvalidRequest):
        await cluster.volumes.add_group("main", GroupId(2), Epoch(2))
    assert await created(cluster) == [6]


async def test_a_slow_node_is_not_waited_for_and_counts_when_it_comes(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("control_plane.volumes.segment_creator.SLOW_NODE_S", 0.001)
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    cluster.storage.slow = {"h:5"}
    await cluster.volumes.add_group("main", GroupId(1), Epoch(1))
    assert await created(cluster) == [6, 5]
    main = (await cluster.metadata.state()).volume("main").id
    assert cluster.volumes.is_creating(main, GroupId(1), NodeId("s6"))
    assert not cluster.volumes.is_creating(main, GroupId(1), NodeId("s5"))
    cluster.storage.hurry.set()

    async def all_are_created():
        return await created(cluster) == [6, 6]

    await wait_until_async(all_are_created, 10, interval_s=0)


async def test_a_replacement_is_asked_for_though_the_one_it_replaces_still_is(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    cluster.storage.slow = {"h:5"}
    adding = asyncio.create_task(cluster.volumes.add_group("main", GroupId(1), Epoch(1)))

    async def five_are_created():
        return await created(cluster) == [6, 5]

    await wait_until_async(five_are_created, 10, interval_s=0)
    await cluster.metadata.change(
        rules.begin_change, "main", GroupId(1), Epoch(1), 5, NodeId("s6"), Reason.REPAIR
    )
    making = asyncio.create_task(cluster.volumes.create_missing())
    await asyncio.sleep(0)
    cluster.storage.hurry.set()
    await asyncio.gather(adding, making)
    asked = [each for address, each in cluster.storage.asked if address == "h:5" and each.group == 1]
    assert sorted(each.membership_epoch for each in asked) == [1, 2]


# Leases

MAIN = VolumeId(1)


async def test_the_newest_writer_is_confirmed_for_a_while(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    cluster.clock.at_s += 10
    assert cluster.volumes.leases.left_s(MAIN) == 0
    assert (await cluster.volumes.confirm("main", Epoch(1))).epoch == 1
    assert cluster.volumes.leases.left_s(MAIN) == LEASE_S
    cluster.clock.at_s += 0.75 * LEASE_S
    assert cluster.volumes.leases.left_s(MAIN) == 0.25 * LEASE_S
    cluster.clock.at_s += LEASE_S
    assert cluster.volumes.leases.left_s(MAIN) == 0


async def test_a_writer_that_is_not_the_newest_is_not_confirmed(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    await cluster.volumes.open("main", "w2")
    cluster.clock.at_s += 10
    with pytest.raises(StaleEpoch, match="confirm epoch 1 of main: 2 is granted to w2"):
        await cluster.volumes.confirm("main", Epoch(1))
    assert cluster.volumes.leases.left_s(MAIN) == 0


async def test_reading_the_layout_grants_no_lease(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    cluster.clock.at_s += 10
    assert (await cluster.volumes.confirm("main", Epoch(0))).epoch == 1
    assert cluster.volumes.leases.left_s(MAIN) == 0


async def test_a_lease_outlives_the_grant_of_a_newer_epoch(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.volumes.open("main", "w1")
    cluster.clock.at_s += 10
    await cluster.volumes.confirm("main", Epoch(1))
    await cluster.volumes.open("main", "w2")
    assert cluster.volumes.leases.left_s(MAIN) == LEASE_S


async def test_a_restarted_control_plane_does_not_know_the_earlier_leases(
    cluster: Cluster,
) -> None:
    assert cluster.volumes.leases.left_s(MAIN) == LEASE_S
    cluster.clock.at_s += 0.75 * LEASE_S
    assert cluster.volumes.leases.left_s(MAIN) == 0.25 * LEASE_S


# Replacements


async def test_a_replacement_is_asked_for_with_all_members(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.metadata.change(rules.put_nodes, [Node(NodeId("s7"), "az3", "h:6")], [])
    await cluster.metadata.change(
        rules.begin_change, "main", GroupId(0), Epoch(1), 5, NodeId("s7"), Reason.REPAIR
    )
    await cluster.node_poller.poll(1.0)
    await cluster.volumes.create_missing()
    (asked,) = [each for address, each in cluster.storage.asked if address == "h:6"]
    assert (asked.slot, asked.membership_epoch) == (5, 2)
    assert [(each.slot, each.node, each.filling) for each in asked.member] == [
        *((slot, f"s{slot + 1}", False) for slot in range(6)),
        (5, "s7", True),
    ]
    group = (await cluster.metadata.state()).volume("main").groups[0]
    assert group.replacements == (SlotHolder(5, NodeId("s7"), created=True, reason=Reason.REPAIR),)


async def test_a_replacement_does_not_make_a_group_writable(cluster: Cluster) -> None:
    """Four of six are needed, and a replacement has no vote yet."""
    cluster.storage.down = {"h:3", "h:4", "h:5"}
    await cluster.begin()
    await cluster.metadata.change(rules.put_nodes, [Node(NodeId("s7"), "az3", "h:6")], [])
    await cluster.metadata.change(
        rules.begin_change, "main", GroupId(0), Epoch(1), 5, NodeId("s7"), Reason.REPAIR
    )
    await cluster.node_poller.poll(1.0)
    await cluster.volumes.create_missing()
    assert await created(cluster) == [3]
    with pytest.raises(QuorumLost):
        await cluster.volumes.open("main", "w1")


async def test_a_removed_member_is_no_longer_listed(cluster: Cluster) -> None:
    await cluster.begin()
    await cluster.metadata.change(rules.put_nodes, [Node(NodeId("s7"), "az1", "h:7")], [])
    await cluster.metadata.change(rules.create_volume, "copy", 1 << 20)
    registry = CollectorRegistry()
    gauges = Gauges(registry, cluster.metadata)
    await cluster.node_poller.poll(1.0)
    await gauges.update(cluster.node_poller, no_machines(), {})
    assert "s7" in cluster.node_poller.node_reports()
    assert registry.get_sample_value("sixfold_volume_epoch", {"volume": "copy"}) == 0

    await cluster.metadata.change(rules.remove_node, NodeId("s7"))
    await cluster.metadata.change(rules.delete_volume, "copy")
    await cluster.node_poller.poll(1.0)
    await gauges.update(cluster.node_poller, no_machines(), {})
    assert "s7" not in cluster.node_poller.node_reports()
    assert registry.get_sample_value("sixfold_volume_epoch", {"volume": "copy"}) is None
