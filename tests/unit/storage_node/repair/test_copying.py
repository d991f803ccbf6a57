"""A replacement on a real node is filled from its peers, on simulated disks and a simulated network."""

import asyncio
import random
from typing import Final

import pytest

from proto import storage_pb2
from storage_node.layers.layer_map import LayerMap
from storage_node.repair import transfer
from storage_node.repair.copying import Copier
from storage_node.rpc import layer_lists
from storage_node.store.segment_host import SegmentHost
from storage_node.store.segment_store import SegmentStore
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.simulation.virtual_loop import run
from tests.unit.storage_node.log_model import GROUP, VOLUME
from tests.unit.storage_node.seven_nodes import FILLING, SevenNodes, with_seven
from tests.unit.volume.quorum_model import quorum_set
from volume.ids import LSN_ZERO, SegmentId

_FOLDER: Final = f"segments/{VOLUME}-{GROUP}"


@pytest.mark.seeds(3)
def test_a_replacement_gets_the_layers_of_a_peer_and_then_its_log(seed: int) -> None:
    async def work(seven: SevenNodes) -> None:
        await seven.begin()
        await seven.until(seven.is_filled)
        seven.check()
        assert seven.segment("g").state == "filling", "a vote is given, not taken"
        assert seven.segment("g").layers.layers
        await seven.restart("g")
        await seven.until(seven.is_filled)
        seven.check()

    with_seven(work, seed)


def test_log_that_is_written_meanwhile_is_not_missed() -> None:
    async def work(seven: SevenNodes) -> None:
        await seven.begin()
        for _ in range(20):
            await seven.append(1, 2, to="abcdef")
            await asyncio.sleep(0.05)
        await seven.until(seven.is_filled)
        seven.check()

    with_seven(work)


def test_a_segment_that_lost_its_manifest_is_filled_in_its_own_place() -> None:
    async def work(seven: SevenNodes) -> None:
        seven.network.kill("f")
        await seven.nodes["f"].stop()
        seven.disks["f"].flip_bit(f"{_FOLDER}/manifest")
        seven.disks["f"] = seven.disks["f"].kill()
        await seven.start_node("f")
        assert seven.nodes["f"].host.segments == {}
        members = quorum_set("a b c d e +f", epoch=2)
        await seven.tell(members, to="abcde")
        await seven.nodes["f"].create_segment(VOLUME, SegmentId(GROUP, 5), members)
        await seven.until(lambda: seven.is_filled("f"))
        seven.check("f")

    with_seven(work)


def test_a_peer_whose_layers_are_corrupt_spreads_nothing() -> None:
    async def work(seven: SevenNodes) -> None:
        for name in "abcde":
            path = next(path for path in seven.disks[name].paths() if path.endswith(".layer"))
            seven.disks[name].flip_bit(path)
        await seven.begin()
        await seven.until(seven.is_filled)  # F is the healthy one, or the others are repaired first
        seven.check()

    with_seven(work)


def test_members_learn_a_newer_membership_from_each_other() -> None:
    async def work(seven: SevenNodes) -> None:
        await seven.nodes["g"].create_segment(VOLUME, SegmentId(GROUP, 5), FILLING)
        await seven.tell(FILLING, to="a")
        await seven.until(
            lambda: all(seven.segment(name).group_slot.membership == FILLING for name in "abcdefg")
        )
        done = quorum_set("a b c d e g", epoch=3)
        await seven.tell(done, to="b")
        await seven.until(lambda: all(seven.segment(name).group_slot.membership == done for name in "abcdeg"))
        await seven.until(lambda: seven.segment("f").group_slot.removed)
        assert seven.segment("g").state == "ok"

    with_seven(work)


@pytest.mark.parametrize("after_s", [0.1, 0.2, 0.25, 0.3])
def test_a_segment_dropped_during_a_copy_does_not_disturb_its_successor(after_s: float) -> None:
    async def work(seven: SevenNodes) -> None:
        seven.network.faults.latency_s = (0.05, 0.05)
        await seven.begin()
        await asyncio.sleep(after_s)
        before = seven.segment("g")
        await seven.nodes["g"].drop_segment(VOLUME, GROUP, 3)
        assert seven.disks["g"].list(_FOLDER) == []
        await seven.tell(quorum_set("a b c d e f+g", epoch=4))
        await seven.nodes["g"].create_segment(VOLUME, SegmentId(GROUP, 5), quorum_set("a b c d e f+g", 4))
        await seven.until(seven.is_filled)
        await asyncio.sleep(2)
        seven.check()
        named = {info.name for info in seven.segment("g").layers.layers}
        assert named == {name for name in seven.disks["g"].list(_FOLDER) if name.endswith(".layer")}
        assert before is not seven.segment("g")
        await seven.restart("g")
        await seven.until(seven.is_filled)
        seven.check()

    with_seven(work)


def test_a_peer_is_not_silent_because_a_segment_was_dropped_before_it_answered() -> None:
    async def work(seven: SevenNodes) -> None:
        node = seven.nodes["a"]
        seven.network.faults.latency_s = (0.05, 0.05)
        asking = asyncio.create_task(node.gossip._exchange_with("b", "b:1"))
        await asyncio.sleep(0.06)
        await node.drop_segment(VOLUME, GROUP, 2)
        await asyncio.wait_for(asking, 1)
        assert not node.gossip._unresponsive

    with_seven(work)


def test_layers_that_are_replaced_while_a_peer_copies_them_stay_until_it_has_finished(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(layer_lists, "_HOLD_S", 1.0)

    async def work(seven: SevenNodes) -> None:
        source, client = seven.segment("a"), seven.network.host("p", Process("p"))
        old, new = reversed(source.layers.layers)
        asked = storage_pb2.ListLayersRequest(volume=VOLUME, group=GROUP).SerializeToString()
        await client.call("a:1", "/sixfold.storage.Storage/ListLayers", asked, timeout_s=5)
        stream = client.open_stream("a:1", "/sixfold.storage.Storage/CopyLayers")
        for name in (new.name, old.name):
            request = storage_pb2.CopyLayerRequest(volume=VOLUME, group=GROUP, name=name)
            await stream.send(request.SerializeToString())
            assert await stream.receive()
            source.layers.collect([old.name], LSN_ZERO, frozenset())
            source.layers.folder.retire([old.name])
            await asyncio.sleep(2)
        assert source.layers.folder.has(old.name)
        stream.cancel()
        await asyncio.sleep(1)
        assert not source.layers.folder.has(old.name)

    with_seven(work)


def test_layers_that_are_here_already_are_checked_after_the_others_are_copied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The check may take longer than the peer keeps the files that it has listed."""
    monkeypatch.setattr(layer_lists, "_HOLD_S", 0.0)

    async def work(seven: SevenNodes) -> None:
        layers, disk = seven.segment("a").layers, SimDisk(random.Random(1))
        new, old = layers.layers
        fork = LayerMap(disk, "segments/fork")
        file = fork.folder.create(new.name)
        file.append(layers.folder.open_file(new.name).read(0, new.size_bytes))

        class BusyHost(SegmentHost):
            """A segment host whose peer compacts while it copies layers."""

            @property
            def served(self) -> int:
                """Some of the work is done, and the peer compacts in the meantime."""
                if layers.holds([old]):
                    layers.collect([old.name], LSN_ZERO, frozenset())
                    layers.folder.retire([old.name])
                return 0

        host = BusyHost("g", disk, SimClock())
        monkeypatch.setattr(host, "local_layers", lambda *_: {new.identity: (fork.folder, new.name)})
        copier = Copier(host, seven.nodes["g"].gossip._transport)
        segment = SegmentStore(disk, "g", VOLUME, SegmentId(GROUP, 5), FILLING)
        source = next(peer for peer in segment.group_slot.peers if peer.node == "a")
        assert await copier.copy(source, segment)
        assert {info.identity for info in segment.layers.layers} == {new.identity, old.identity}

    with_seven(work)


def test_portions_are_written_while_more_arrive_and_an_error_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transfer, "_SYNC_AHEAD_BYTES", 100)
    monkeypatch.setattr(transfer, "_SYNC_BYTES", 10)

    async def work() -> None:
        disk = SimDisk(random.Random(1))
        durable: list[int] = []
        disk.on_durable = lambda _path, data: durable.append(len(data))
        file = disk.open("x", create=True)
        syncer = transfer._IncrementalSync(file)
        for _ in range(3):
            file.append(bytes(50))
            await syncer.sync_if_due(served=False)
        assert durable == [], "nobody has waited"
        file.append(bytes(50))
        await syncer.sync_if_due(served=False)
        assert sum(durable) >= 100, "one at a time"
        await syncer.wait_for_sync()
        assert sum(durable) == 200
        file.append(bytes(10))
        await syncer.sync_if_due(served=True)
        assert sum(durable) == 210
        file.append(bytes(100))
        await syncer.sync_if_due(served=False)
        disk.faults.broken = True
        with pytest.raises(OSError, match="simulated I/O error"):
            await syncer.wait_for_sync()
        await syncer.wait_for_sync()

    run(work())


def test_a_copy_that_is_cancelled_closes_no_file_that_is_being_synced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(transfer, "_SYNC_BYTES", 100)

    async def work() -> None:
        disk = SimDisk(random.Random(1))
        disk.faults.slow_factor = 1000.0
        file = disk.open("x", create=True)
        syncer = transfer._IncrementalSync(file)

        async def copy() -> None:
            try:
                file.append(bytes(100))
                await syncer.sync_if_due(served=True)
            finally:
                await syncer.wait_for_sync()

        copies = asyncio.create_task(copy())
        await asyncio.sleep(0.001)
        copies.cancel()
        with pytest.raises(asyncio.CancelledError):
            await copies
        assert disk.syncs == 1, "it was let go on to its end"

    run(work())
