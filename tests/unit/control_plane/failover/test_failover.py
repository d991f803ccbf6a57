"""The failover controller with scripted instances: which instance writes after which fault."""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from clients.instance import INSTANCE
from clients.storage import STORAGE
from cluster.versions import VERSION
from control_plane.failover.controller import FailoverController
from control_plane.machines.registry import MachineRegistry
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.node_poller import NodePoller
from control_plane.probes.rpc_clients import RpcClients
from control_plane.routing.routing_table import RoutingTable
from control_plane.state import rules
from control_plane.state.event_log import warnings_in
from control_plane.state.models.core import Instance, Node, NodeId, SlotHolder
from control_plane.state.models.machines import Machine, SharedSettings
from proto import instance_pb2, machines_pb2, storage_pb2
from runtime.clock import RealClock
from runtime.rpc.transport import Handlers, Server, Stream
from tests.harness.machines import no_machines
from tests.harness.waiting import wait_until_async
from volume.errors import DeadlineExceeded, InvalidRequest, PeerUnavailable, StaleEpoch, VolumeBusy
from volume.ids import MAIN_VOLUME, GroupId

ATTEND = INSTANCE.method(instance_pb2.AttendRequest)
CHECKPOINT = INSTANCE.method(instance_pb2.CheckpointRequest)
TRY_START = INSTANCE.method(instance_pb2.TryStartRequest)
STEP_DOWN = INSTANCE.method(instance_pb2.StepDownRequest)
NODE_STATUS = STORAGE.method(storage_pb2.NodeStatusRequest)


@dataclass
class FakeInstance:
    """An instance that takes its assigned role, unless a test breaks it."""

    id: str
    alive: bool = True
    can_serve: bool = True
    term: int = 0
    role: str = ""
    alone: bool = False
    obeys: bool = True
    hangs: bool = False
    started_s: float = 1.0
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    async def attend(self, request: instance_pb2.AttendRequest) -> instance_pb2.StatusReply:
        if self.obeys:
            self.term, self.alone = request.term, request.alone
            self.role = "writer" if request.writer == self.id else "reader"
        if request.known_version:
            try:
                async with asyncio.timeout(request.wait_ms / 1000):
                    await self.changed.wait()
                self.changed.clear()
            except TimeoutError:
                pass
        if self.hangs:
            await asyncio.Event().wait()
        return instance_pb2.StatusReply(
            instance=self.id,
            role=self.role,
            state_kind="ok",
            serves=self.can_serve,
            term=self.term,
            version=1,
            started_s=self.started_s,
        )

    def die(self) -> None:
        self.alive = False
        self.changed.set()


class Network:
    """A transport that routes calls to the instances by name."""

    def __init__(self) -> None:
        self.instances: dict[str, FakeInstance] = {}
        self.checkpoints: list[str] = []
        self.checkpoints_s: list[float] = []
        """How long the next checkpoints take."""
        self.checkpoints_at_step_down = 0
        self.silent: set[str] = set()
        """The instances that the control plane cannot reach."""
        self.hearing: set[str] = set()
        """The storage nodes that receive the writer's heartbeats."""
        self.overdue: set[str] = set()
        """The storage nodes at which the writer's lease expires soon."""
        self.asked_storage = 0
        self.storage_answers = asyncio.Event()
        self.storage_answers.set()
        self.checkpoints_end = asyncio.Event()
        self.checkpoints_end.set()

    async def call(self, address: str, method: str, request: bytes, *, timeout_s: float) -> bytes:
        if method == NODE_STATUS:
            self.asked_storage += 1
            await self.storage_answers.wait()
            segment = storage_pb2.SegmentStatus(volume=1, state=storage_pb2.SegmentStatus.OK)
            volume = storage_pb2.VolumeStatus(
                volume=1, hears_writer=address in self.hearing, writer_is_overdue=address in self.overdue
            )
            return storage_pb2.NodeStatusReply(segment=[segment], volume=[volume]).SerializeToString()
        if address in self.silent:
            raise DeadlineExceeded(f"{address} is silent")
        instance = self.instances[address]
        if instance.alive and method == CHECKPOINT:
            self.checkpoints.append(address)
            await self.checkpoints_end.wait()
            if not self.checkpoints_s:
                return b""
            await asyncio.sleep(self.checkpoints_s.pop(0))
            return instance_pb2.CheckpointReply(start_files={"PG_VERSION": b"17"}).SerializeToString()
        if method == STEP_DOWN:
            self.checkpoints_at_step_down = len(self.checkpoints)
        if method in (TRY_START, STEP_DOWN):
            return b""
        assert method in (ATTEND, CHECKPOINT)
        answer = (
            await instance.attend(instance_pb2.AttendRequest.FromString(request)) if instance.alive else None
        )
        if answer is None or not instance.alive:
            raise PeerUnavailable(f"{address} is dead")
        return answer.SerializeToString()

    def open_stream(self, address: str, method: str) -> Stream:
        raise AssertionError("nobody opens streams here")

    async def serve(self, address: str, handlers: Handlers) -> Server:
        raise AssertionError("nobody serves here")

    async def close(self) -> None: ...


class Cluster:
    """A failover controller with its metadata and instances."""

    def __init__(self, folder: Path) -> None:
        self.network = Network()
        self.metadata = Metadata(SqliteStore(folder / "metadata.db"))
        self._local = no_machines()
        self.failover = self._new_failover()
        self.running: asyncio.Task[None] | None = None

    def _new_failover(self) -> FailoverController:
        rpc_clients, clock = RpcClients(self.network), RealClock()
        node_poller, self.directory = (
            NodePoller(rpc_clients, self.metadata, clock),
            RoutingTable(self.metadata),
        )
        return FailoverController(rpc_clients, self.metadata, node_poller, self._local, clock, self.directory)

    async def add(self, id: str, tier: int = 1) -> FakeInstance:
        self.network.instances[id] = FakeInstance(id)
        await self.metadata.change(rules.put_nodes, [], [Instance(id, "az1", id, f"{id}:sql", tier)])
        return self.network.instances[id]

    async def restart_control_plane(self) -> None:
        await self.stop()
        self.failover = self._new_failover()
        self.running = asyncio.create_task(self.failover.run())

    async def stop(self) -> None:
        if self.running is not None:
            self.running.cancel()
            await asyncio.gather(self.running, return_exceptions=True)

    async def until(self, condition: Callable[[], bool]) -> None:
        await wait_until_async(condition, 30, interval_s=0.01)

    async def until_writes(self, id: str) -> None:
        """Wait until the instance is assigned as the writer, and the metadata records that it serves."""
        await self.until(lambda: self.network.instances[id].role == "writer")

        async def has_served():
            return (await self.metadata.state()).writer_terms(MAIN_VOLUME)[0].served_at_s is not None

        await wait_until_async(has_served, 30, interval_s=0.01)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    made = Cluster(tmp_path)
    await made.metadata.change(rules.create_volume, MAIN_VOLUME, 1 << 20)
    for id in ("db1", "db2", "db3"):
        await made.add(id)
    await made.restart_control_plane()
    await made.until_writes("db1")
    yield made
    await made.stop()
    await made.metadata.close()


async def test_all_others_follow_the_first_writer(cluster: Cluster) -> None:
    await cluster.until(lambda: all(each.alone for each in cluster.network.instances.values()))
    assert {each.role for each in cluster.network.instances.values()} == {"writer", "reader"}


async def test_a_reader_takes_over_and_the_old_writer_comes_back_as_a_reader(cluster: Cluster) -> None:
    old = cluster.network.instances["db1"]
    old.die()
    await cluster.until_writes("db2")
    assert not cluster.network.instances["db2"].alone, "db1 may be alive and cut off"
    old.alive = True
    await cluster.until(lambda: old.role == "reader" and cluster.network.instances["db2"].alone)
    newest, first = (await cluster.metadata.state()).writer_terms(MAIN_VOLUME)
    assert (first.writer, newest.writer, newest.reason) == ("db1", "db2", "db1: it cannot be reached")


async def test_a_crash_leads_to_a_failover_even_if_no_poll_has_failed(cluster: Cluster) -> None:
    old = cluster.network.instances["db1"]
    old.started_s, old.can_serve = 2.0, False
    await cluster.until_writes("db2")
    newest, _ = (await cluster.metadata.state()).writer_terms(MAIN_VOLUME)
    assert newest.reason == "db1: its process has restarted"
    old.can_serve = True
    await cluster.until(lambda: old.role == "reader")
    assert (await cluster.failover.switch_over("db1")).writer == "db1"


async def test_a_writer_that_restarts_only_its_engine_keeps_its_term(cluster: Cluster) -> None:
    for serves in (False, True):
        cluster.network.instances["db1"].can_serve = serves
        await cluster.until(lambda serves=serves: cluster.directory.targets()[0].serves == serves)
    assert len((await cluster.metadata.state()).writer_terms(MAIN_VOLUME)) == 1


async def test_the_next_writer_gets_no_clients_while_it_still_serves_as_a_reader(cluster: Cluster) -> None:
    def serving(*, writes: bool) -> dict[str, bool]:
        return {each.id: each.serves for each in cluster.directory.targets() if each.writes == writes}

    await cluster.until(lambda: serving(writes=False) == {"db2": True, "db3": True})
    cluster.network.instances["db2"].obeys = False
    cluster.network.instances["db1"].die()
    await cluster.until(lambda: "db2" in serving(writes=True))
    assert serving(writes=True) == {"db2": False}
    cluster.network.instances["db2"].obeys = True
    await cluster.until(lambda: serving(writes=True) == {"db2": True})


async def test_a_reader_is_unresponsive_only_after_a_long_silence(cluster: Cluster, monkeypatch) -> None:
    def unresponsive() -> list[str]:
        return [each.id for each in cluster.directory.targets() if each.unresponsive]

    limit = "control_plane.failover.instance_health._UNRESPONSIVE_S"
    monkeypatch.setattr(limit, 600)
    cluster.network.silent.add("db2")
    cluster.network.instances["db3"].can_serve = False
    await cluster.until(lambda: [each.serves for each in cluster.directory.targets()] == [True, False, False])
    assert unresponsive() == []
    monkeypatch.setattr(limit, 0)
    await cluster.until(lambda: unresponsive() == ["db2"])
    cluster.network.silent.clear()
    await cluster.until(lambda: unresponsive() == [])


async def _add_storage(cluster: Cluster) -> None:
    """Add six nodes that report whether they receive heartbeats from db1, which has opened the volume."""
    nodes = [Node(NodeId(f"s{slot}"), f"az{slot // 2 + 1}", f"s{slot}") for slot in range(6)]
    await cluster.metadata.change(rules.put_nodes, nodes, [])
    members = [SlotHolder(slot, node.id) for slot, node in enumerate(nodes)]
    await cluster.metadata.change(rules.add_group, MAIN_VOLUME, GroupId(0), members)
    await cluster.metadata.change(rules.grant_epoch, MAIN_VOLUME, "db1")


async def test_an_unresponsive_writer_is_replaced_once_storage_misses_its_heartbeats(
    cluster: Cluster,
) -> None:
    await _add_storage(cluster)
    cluster.network.hearing = {"s0", "s1", "s2", "s3"}
    cluster.network.silent = {"db1"}
    await cluster.until(lambda: cluster.network.asked_storage > 12)
    assert len((await cluster.metadata.state()).writer_terms(MAIN_VOLUME)) == 1
    cluster.network.hearing.remove("s0")  # three nodes are not enough for a lease
    await cluster.until_writes("db2")


@pytest.mark.parametrize(("machine", "overdue", "writers"), [("m1", 3, 2), ("m1", 2, 1), ("", 6, 1)])
async def test_an_overdue_writer_on_an_unreachable_machine_is_replaced_before_its_lease_ends(
    cluster: Cluster, machine: str, overdue: int, writers: int
) -> None:
    await _add_storage(cluster)
    cluster.network.hearing = {f"s{slot}" for slot in range(6)}
    cluster.network.overdue = {f"s{slot}" for slot in range(overdue)}
    await cluster.stop()
    await cluster.metadata.change(
        rules.put_nodes, [], [replace((await cluster.metadata.state()).instances[0], machine=machine)]
    )
    cluster.network.silent = {"db1"}
    await cluster.restart_control_plane()
    seen = cluster.failover.instance_watch.seen
    await cluster.until(lambda: "db3" in seen and seen["db3"].report is not None)
    await cluster.stop()
    await cluster.failover.reconcile()
    await cluster.failover.instance_watch.close()
    assert len((await cluster.metadata.state()).writer_terms(MAIN_VOLUME)) == writers


async def test_an_idle_cluster_gets_a_round_when_an_answer_is_late_or_the_metadata_change(
    cluster: Cluster,
) -> None:
    await _add_storage(cluster)
    await cluster.until(lambda: cluster.failover._settled_in is cluster.metadata.known)
    await cluster.metadata.change(
        rules.put_nodes, [], [replace((await cluster.metadata.state()).instances[0], machine="m1")]
    )
    await cluster.until(lambda: cluster.failover._settled_in is cluster.metadata.known)

    cluster.network.hearing = cluster.network.overdue = {f"s{slot}" for slot in range(6)}
    cluster.network.instances["db1"].hangs = True  # no error comes, so only the timer can notice it
    await cluster.until_writes("db2")


async def test_a_restarted_control_plane_keeps_a_healthy_writer(cluster: Cluster) -> None:
    await cluster.restart_control_plane()
    await cluster.until(lambda: cluster.failover.instance_watch.seen.keys() == {"db1", "db2", "db3"})
    await cluster.until(lambda: all(each.report for each in cluster.failover.instance_watch.seen.values()))
    await cluster.failover.reconcile()
    assert len((await cluster.metadata.state()).writer_terms(MAIN_VOLUME)) == 1


async def test_a_failover_continues_after_the_control_planes_restart(cluster: Cluster) -> None:
    cluster.network.instances["db2"].can_serve = False
    cluster.network.instances["db1"].die()
    await cluster.until(lambda: cluster.network.instances["db2"].role == "writer")
    await cluster.restart_control_plane()
    cluster.network.instances["db2"].can_serve = True
    cluster.network.instances["db2"].changed.set()
    await cluster.until_writes("db2")


async def test_an_operator_chooses_the_next_writer(cluster: Cluster) -> None:
    assert (await cluster.failover.switch_over("db3")).writer == "db3"
    await cluster.until_writes("db3")
    assert cluster.network.checkpoints == ["db1"]
    with pytest.raises(InvalidRequest, match="it is already the writer"):
        await cluster.failover.switch_over("db3")
    with pytest.raises(InvalidRequest, match="no instance of that name"):
        await cluster.failover.switch_over("db9")
    cluster.network.instances["db2"].die()
    await cluster.until(lambda: cluster.failover.instance_watch.seen["db2"].failure != "")
    with pytest.raises(VolumeBusy, match="db2 is not responding"):
        await cluster.failover.switch_over("db2")


@pytest.mark.parametrize(("durations_s", "checkpoints"), [([0], 1), ([0.4, 0.4, 0], 3), ([0.4] * 9, 4)])
async def test_a_busy_writer_repeats_its_checkpoint_before_it_steps_down(cluster, durations_s, checkpoints):
    cluster.network.checkpoints_s = list(durations_s)
    await cluster.failover.switch_over("db3")
    await cluster.until_writes("db3")
    assert cluster.network.checkpoints_at_step_down == checkpoints
    assert not warnings_in(cluster.metadata.known)


async def test_a_switchover_without_a_clean_shutdown_leaves_a_warning(cluster: Cluster) -> None:
    await cluster.failover.switch_over("db3")  # the old writer returns no settings, as one that is starting
    (warning,) = warnings_in(cluster.metadata.known)
    assert warning.message.startswith("db1: it was replaced without a clean shutdown")


async def test_an_operators_choice_stands_although_the_old_writer_is_found_lost_meanwhile(
    cluster: Cluster,
) -> None:
    await _add_storage(cluster)
    cluster.network.storage_answers.clear()
    cluster.network.silent = {"db1"}
    await cluster.until(lambda: cluster.network.asked_storage > 0)
    await cluster.failover.switch_over("db3")
    cluster.network.storage_answers.set()
    await cluster.until_writes("db3")
    assert [each.writer for each in (await cluster.metadata.state()).writer_terms(MAIN_VOLUME)] == [
        "db3",
        "db1",
    ]


async def test_an_operators_failover_does_not_replace_a_writer_promoted_meanwhile(cluster: Cluster) -> None:
    cluster.network.checkpoints_end.clear()
    asked = asyncio.create_task(cluster.failover.switch_over("db3"))
    await cluster.until(lambda: cluster.network.checkpoints == ["db1"])
    cluster.network.instances["db1"].die()
    await cluster.until_writes("db2")
    cluster.network.checkpoints_end.set()
    with pytest.raises(StaleEpoch, match="term 2 has already begun"):
        await asked
    assert (await cluster.metadata.state()).writer_terms(MAIN_VOLUME)[0].writer == "db2"


async def test_an_instance_that_dies_during_the_old_writers_checkpoint_is_not_promoted(
    cluster: Cluster,
) -> None:
    cluster.network.checkpoints_end.clear()
    asked = asyncio.create_task(cluster.failover.switch_over("db3"))
    await cluster.until(lambda: cluster.network.checkpoints == ["db1"])
    cluster.network.instances["db3"].die()
    await cluster.until(lambda: cluster.failover.instance_watch.seen["db3"].failure != "")
    cluster.network.checkpoints_end.set()
    with pytest.raises(VolumeBusy, match="db3 is not responding"):
        await asked
    assert len((await cluster.metadata.state()).writer_terms(MAIN_VOLUME)) == 1


class SteppedClock(RealClock):
    """A clock whose monotonic time only the test advances."""

    now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s


@pytest.mark.parametrize("returns_first", [False, True])
async def test_an_only_instance_is_replaced_before_its_machine_counts_as_gone(tmp_path, returns_first):
    cluster, clock = Cluster(tmp_path), SteppedClock()
    metadata, network = cluster.metadata, cluster.network
    machines = tuple(Machine(f"m{n}", f"az{n}", f"m{n}", 5440, version=VERSION) for n in (1, 2))
    only = Instance("db1", "az1", "m1:5482", "m1:5481", machine="m1", settings=(("work_mem", "8MB"),))
    shared = SharedSettings(base_port=5440)
    await metadata.change(rules.create_volume, MAIN_VOLUME, 1 << 20)
    await metadata.change(lambda it: replace(it, machines=machines, instances=(only,), shared=shared))
    old, new = FakeInstance("db1"), FakeInstance("db2", alive=not returns_first)
    network.instances = {"db1": old, "m1:5482": old, "db2": new, "m2:5482": new}
    registry = cluster._local = MachineRegistry(metadata, clock)
    registry.note(machines_pb2.ReportRequest(machine="m1"))
    await cluster.restart_control_plane()
    try:
        await cluster.until_writes("db1")
        clock.now_s = 3.1
        registry.note(machines_pb2.ReportRequest(machine="m2"))
        old.die()
        await cluster.until(lambda: len(metadata.known.instances) == 2)
        assert not registry.gone() and metadata.known.instance("db2").settings == only.settings
        if returns_first:
            old.alive = True
            await cluster.until(cluster.failover._writer_serves)
        else:
            await cluster.until_writes("db2")
            assert not new.alone, "db1 may be alive and cut off"
        assert not any(each.leaving for each in metadata.known.instances)
        old.alive = new.alive = True
        await cluster.until(lambda: any(each.leaving for each in metadata.known.instances))
        (left,) = (each for each in metadata.known.instances if not each.leaving)
        assert left.id == metadata.known.writer_of(MAIN_VOLUME) == ("db1" if returns_first else "db2")
        assert not left.replaces
    finally:
        await cluster.stop()
        await metadata.close()
