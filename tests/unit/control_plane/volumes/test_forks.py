"""Forks of a volume's current or earlier state, on real storage nodes and a real control plane in virtual
time.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from cluster.writer_term import WriterTerm
from control_plane.clusters.lifecycle import Clusters
from control_plane.clusters.volume_rpc import volume_summary
from control_plane.failover.controller import FailoverController
from control_plane.probes.health import RepairTimeouts
from control_plane.probes.reports import without_ages
from control_plane.state import rules
from control_plane.state.models.core import Instance, NodeId
from control_plane.state.volumes.fork_points import ANY_LSN, ANY_TIME, Bound
from control_plane.volumes.repair_controller import RepairController
from storage_node.layers import coverage
from tests.harness.waiting import wait_until_async
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_disk import SimDisk
from tests.unit.volume_client.volume_world import ONE, World, in_world, page
from volume.errors import InvalidRequest, LsnCollected
from volume.ids import Lsn
from volume.page import ZERO_PAGE
from volume_client.volume import Volume


async def _write(volume: Volume, text: str) -> Lsn:
    lsn = volume.commit({ONE: page(text)})
    await volume.durable(lsn)
    return lsn


async def _write_some(volume: Volume, commits: int = 30) -> dict[Lsn, bytes]:
    """Return the content of page 1 after each commit."""
    return {await _write(volume, f"commit {count}"): page(f"commit {count}") for count in range(commits)}


async def _flush(world: World) -> None:
    for node in world.nodes.values():
        for segment in node.host.segments.values():
            await segment.flush()


async def _supervise(world: World, seconds: float) -> None:
    """Run the control plane's background work."""
    repairs = RepairController(
        world.metadata,
        world.rpc_clients,
        world.node_poller,
        SimClock(),
        RepairTimeouts(),
        world.volumes.is_creating,
    )
    for _ in range(int(seconds)):
        await asyncio.sleep(1.0)
        await world.node_poller.poll(1.0)
        await world.volumes.create_missing()
        await repairs.reconcile()
        await world.volumes.windows.reconcile()


def test_a_fork_holds_what_the_source_had_and_both_continue_alone() -> None:
    async def scene(world: World) -> None:
        source = await world.open("w1")
        for count in range(20):
            await _write(source, f"before {count}")
        restore_point = await world.forks.fork("main", "copy")
        await _write(source, "the source goes on")

        copy = await world.open("w2", "copy")
        origin = (await world.metadata.state()).volume("copy").origin
        assert origin is not None
        assert copy.epoch > source.epoch
        assert copy.vdl == origin.lsn == restore_point.point.lsn
        assert await copy.read([ONE]) == [page("before 19")]
        await _write(copy, "so does the copy")

        for volume, name, content in (
            (source, "main", "the source goes on"),
            (copy, "copy", "so does the copy"),
        ):
            await volume.close()
            again = await world.open("w3", name)
            assert await again.read([ONE]) == [page(content)]
            await again.close()

    in_world(scene)


def test_a_fork_of_an_empty_volume_is_empty() -> None:
    async def scene(world: World) -> None:
        await world.forks.fork("main", "copy")
        copy = await world.open("w2", "copy")
        assert await copy.read([ONE]) == [ZERO_PAGE]
        await world.commit(copy)
        await copy.close()

    in_world(scene)


def test_a_fork_begins_with_the_last_commit_of_any_time_and_lsn() -> None:
    async def scene(world: World) -> None:
        source = await world.open("w1")
        contents, times = {}, {}
        for count in range(40):
            await asyncio.sleep(1.0)
            times[lsn := await _write(source, f"commit {count}")] = int(1e6 * SimClock().now())
            contents[lsn] = page(f"commit {count}")
            if count % 9 == 8:
                await _flush(world)
        for number, (lsn, time_us) in enumerate(times.items()):
            for bound in (Bound(lsn, ANY_TIME), Bound(ANY_LSN, time_us), Bound(ANY_LSN, time_us + 500_000)):
                restore_point = await world.forks.find("main", bound)
                assert restore_point.point.lsn == lsn
                assert time_us - 100_000 < restore_point.commit_us <= time_us
            if number % 13 == 5:
                await world.forks.fork("main", f"copy-{number}", Bound(ANY_LSN, time_us))
                copy = await world.open(f"w-{number}", f"copy-{number}")
                assert await copy.read([ONE]) == [contents[lsn]]
                await copy.close()
        with pytest.raises(LsnCollected):
            await world.forks.find("main", Bound(ANY_LSN, 1))
        await source.close()

    in_world(scene)


def test_commit_stamps_never_decrease_from_writer_to_writer() -> None:
    async def scene(world: World) -> None:
        source = await world.open("w1")
        source._clock.jump(1000)  # type: ignore[attr-defined]
        await _write(source, "by a clock that is ahead")
        ahead = await world.forks.find("main", None)
        await source.close()
        source = await world.open("w2")
        lsn = await _write(source, "by one that is right")
        restore_point = await world.forks.find("main", None)
        assert restore_point.point.lsn == lsn
        assert restore_point.commit_us > ahead.commit_us and restore_point.time_us < ahead.time_us
        await source.close()

    in_world(scene)


@pytest.mark.long
def test_a_volume_can_be_forked_as_far_back_as_its_window_reaches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coverage, "SPARSE_DELTAS", 4)

    async def scene(world: World) -> None:
        await world.metadata.change(rules.set_window, "main", 120)
        source = await world.open("w1")
        lsns: list[Lsn] = []
        while len(lsns) < 300:
            lsns.append(await _write(source, f"commit {len(lsns)}"))
            if len(lsns) % 3 == 0:
                await _flush(world)
            await _supervise(world, 1)
        for lsn in lsns[-120:]:
            assert (await world.forks.find("main", Bound(lsn, ANY_TIME))).point.lsn == lsn
        with pytest.raises(LsnCollected):
            await world.forks.fork("main", "copy", Bound(lsns[50], ANY_TIME))
        await world.metadata.change(rules.set_window, "main", 0)
        await _supervise(world, 5)
        with pytest.raises(LsnCollected):
            await world.forks.fork("main", "copy", Bound(lsns[-120], ANY_TIME))
        await source.close()

    in_world(scene)


@pytest.mark.parametrize("first", ["main", "copy"])
def test_source_or_fork_can_be_deleted_first_and_its_own_space_is_freed(first: str) -> None:
    async def scene(world: World) -> None:
        source = await world.open("w1")
        await _write_some(source)
        await world.forks.fork("main", "copy")
        await source.close()
        other = "copy" if first == "main" else "main"
        await world.metadata.change(rules.delete_volume, first)
        world.cut("control", "d")
        await _supervise(world, 10)
        assert [len(world.nodes[name].host.segments) for name in "abcdef"] == [1, 1, 1, 2, 1, 1]
        world.network.heal()
        await _supervise(world, 10)
        assert [len(world.nodes[name].host.segments) for name in "abcdef"] == [1] * 6
        left = await world.open("w2", other)
        assert await left.read([ONE]) == [page("commit 29")]
        await left.close()

        await world.metadata.change(rules.delete_volume, other)
        await _supervise(world, 10)
        for name in "abcdef":
            assert not [path for path in world.disks[name].paths() if path.endswith(".layer")]

    in_world(scene)


def test_shared_layers_are_counted_apart_from_own_layers() -> None:
    async def scene(world: World) -> None:
        source = await world.open("w1")
        await _write_some(source)
        await world.forks.fork("main", "copy")
        await _write_some(source)
        await _flush(world)
        await _supervise(world, 3)
        volumes = (await world.metadata.state()).volumes()
        reports = without_ages(world.node_poller.node_reports())
        main, copy = (volume_summary(volume, volumes, reports, ()) for volume in volumes)
        assert (copy.source, copy.own_bytes, copy.ready) == ("main", 0, True)
        assert main.shared_bytes == copy.shared_bytes > 0
        assert main.own_bytes > 0
        await source.close()

    in_world(scene)


def test_a_refilled_disk_stores_shared_layers_once() -> None:
    async def scene(world: World) -> None:
        await world.metadata.change(rules.remove_node, NodeId("g"))
        source = await world.open("w1")
        await _write_some(source)
        await _supervise(world, 3)
        for name in ("one", "two", "three"):
            await world.forks.fork("main", name)
        await world.nodes["d"].stop()
        world.network.kill("d")
        world.disks["d"] = SimDisk(world.rng)
        await world.start_node("d", "az2")
        await _supervise(world, 90)
        for volume in (await world.metadata.state()).volumes():
            assert sorted(member.node for member in volume.groups[0].voters) == list("abcdef")
        node = world.nodes["d"]
        assert len(node.host.segments) == 4
        layers = [info for segment in node.host.segments.values() for info in segment.layers.layers]
        assert sum(node.host.shared_bytes(0).values()) == sum(info.size_bytes for info in layers) > 0
        on_disk = {
            world.disks["d"].open(path).number for path in world.disks["d"].paths() if path.endswith(".layer")
        }
        assert len(on_disk) == len(layers) / 4
        copy = await world.open("w2", "two")
        assert await copy.read([ONE]) == [page("commit 29")]
        await copy.close()
        await source.close()

    in_world(scene)


@pytest.mark.usefixtures("slow_openings")
def test_deltas_count_as_history_once_an_image_has_replaced_them() -> None:
    async def scene(world: World) -> None:
        async def sizes() -> tuple[int, int]:
            await _supervise(world, 3)
            volumes = (await world.metadata.state()).volumes()
            nodes = without_ages(world.node_poller.node_reports())
            facts = volume_summary(volumes[0], volumes, nodes, ())
            assert facts.live_bytes + facts.history_bytes == facts.own_bytes
            return facts.live_bytes, facts.history_bytes

        source = await world.open("w1")
        for _ in range(4):
            await source.durable(source.commit({ONE: world.rng.randbytes(4096)}))
            await asyncio.sleep(1)
            await _flush(world)
        _, history = await sizes()
        assert history == 0
        for node in world.nodes.values():
            for segment in node.host.segments.values():
                if wanted := segment.planner.next_step(segment.chain):
                    await node.compactor._make_image(segment, wanted)
        live, history = await sizes()
        assert 0 < live < history
        await source.close()

    in_world(scene)


def test_corruption_in_a_shared_layer_counts_for_every_volume_that_has_it_and_is_repaired_for_all() -> None:
    async def scene(world: World) -> None:
        await world.metadata.change(rules.remove_node, NodeId("g"))
        source = await world.open("w1")
        await _write_some(source)
        await world.forks.fork("main", "copy")
        node, disk = world.nodes["d"], world.disks["d"]
        disk.flip_bit(next(path for path in disk.paths() if path.endswith(".layer")))
        node.scrub.start()
        await wait_until_async(lambda: not node.scrub.report.running, interval_s=0.5)
        assert len(node.scrub.report.found) == len(node.scrub.report.mended) == 2
        node.scrub.start()
        await wait_until_async(lambda: not node.scrub.report.running, interval_s=0.5)
        assert not node.scrub.report.found
        assert sum(node.host.shared_bytes(0).values()) > 0
        await source.close()

    in_world(scene)


def test_an_abandoned_fork_is_deleted_and_its_source_may_collect_history() -> None:
    async def scene(world: World) -> None:
        source = await world.open("w1")
        await _write_some(source)
        asking = asyncio.create_task(world.forks.fork("main", "copy"))

        async def has_copy():
            return [volume for volume in (await world.metadata.state()).volumes() if volume.name == "copy"]

        await wait_until_async(has_copy, interval_s=0.001)
        asking.cancel()  # the control plane dies
        for name in "abcd":
            await world.nodes[name].stop()
            world.network.kill(name)
        await _supervise(world, 60)
        assert len((await world.metadata.state()).volumes()) == 2
        await _supervise(world, 90)
        assert [volume.name for volume in (await world.metadata.state()).volumes()] == ["main"]
        await source.close()

    in_world(scene)


@asynccontextmanager
async def _clusters(world: World) -> AsyncIterator[tuple[Clusters, list[str]]]:
    """Return the clusters of a running control plane, and the name of each whose failover controller was
    started.
    """
    started: list[str] = []

    def begin(*context: Any) -> FailoverController:
        started.append(context[-1])
        return FailoverController(*context)

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr("control_plane.clusters.lifecycle.FailoverController", begin)
        running = asyncio.create_task(world.clusters.run())
        await asyncio.sleep(1.0)
        yield world.clusters, started
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


def test_an_absent_node_drops_its_segments_after_their_records_are_gone() -> None:
    async def scene(world: World) -> None:
        await _write_some(await world.open("w1"), 3)
        for name in "one", "two", "three":
            await world.forks.fork("main", name)
        world.cut("control", "d")
        for name in "one", "two":
            await world.metadata.change(rules.delete_volume, name)
        await _supervise(world, 10)
        assert list((await world.metadata.state()).records) == [1, 4]
        assert len(world.nodes["d"].host.segments) == 4
        world.network.heal()
        await _supervise(world, 10)
        assert {volume for node in world.nodes.values() for volume, _ in node.host.segments} == {1, 4}

    in_world(scene)


def test_a_fork_of_an_interrupted_backtrack_is_deleted_at_the_next_start() -> None:
    async def scene(world: World) -> None:
        await world.open("w1")
        await world.forks.fork("main", "main+17")
        await world.forks.fork("main", "kept")
        async with _clusters(world):
            assert [volume.name for volume in (await world.metadata.state()).volumes()] == ["main", "kept"]

    in_world(scene)


def test_a_clone_that_fails_or_is_interrupted_leaves_nothing() -> None:
    async def scene(world: World) -> None:
        await world.open("w1")
        with pytest.raises(InvalidRequest, match="managed externally"):
            await world.clusters.create("main", "dev", None)
        assert len((await world.metadata.state()).volumes()) == 1

        async with (
            world.clusters._machines.placement_lock
        ):  # the control plane stops between the fork and the instance
            creating = asyncio.create_task(world.clusters.create("main", "dev", None))
            await asyncio.sleep(5)
            creating.cancel()
        assert len((await world.metadata.state()).volumes()) == 2
        async with _clusters(world):
            assert [volume.name for volume in (await world.metadata.state()).volumes()] == ["main"]

    in_world(scene)


def test_a_backtrack_that_fails_leaves_no_fork() -> None:
    def refuse(state):
        raise InvalidRequest("the transaction fails")

    async def scene(world: World) -> None:
        source = await world.open("w1")
        await _write(source, "something")
        await world.metadata.change(rules.promote, "main", WriterTerm(1, "w1", "the first writer", 0.0))
        async with _clusters(world) as (clusters, _):
            before, now = (
                (await world.metadata.state()).volumes(),
                Bound(ANY_LSN, int(1e6 * SimClock().now())),
            )
            with pytest.raises(InvalidRequest, match="the transaction fails"):
                await clusters.replace_volume("main", "main", now, "backtrack", refuse)
            assert (await world.metadata.state()).volumes() == before
        await source.close()

    in_world(scene)


def test_a_cluster_that_is_being_deleted_gets_no_new_failover() -> None:
    async def scene(world: World) -> None:
        await world.open("w1")
        await world.forks.fork("main", "copy")
        await world.metadata.change(
            rules.put_nodes, [], [Instance("w2", "az1", "w2:1", "w2:2", cluster="copy")]
        )
        async with _clusters(world) as (clusters, started):
            clusters.wake()
            await clusters.delete("copy")
            assert sorted(started) == ["copy", "main"]
            assert [volume.name for volume in (await world.metadata.state()).volumes()] == ["main"]

    in_world(scene)


def test_a_cluster_that_is_being_copied_keeps_its_instances_when_its_deletion_is_refused() -> None:
    async def scene(world: World) -> None:
        await world.open("w1")
        await world.forks.fork("main", "copy")
        await world.metadata.change(
            rules.put_nodes, [], [Instance("w2", "az1", "w2:1", "w2:2", cluster="copy")]
        )
        async with _clusters(world) as (clusters, _):
            copying = asyncio.create_task(world.forks.fork("copy", "second"))

            async def has_second():
                return "second" in [volume.name for volume in (await world.metadata.state()).volumes()]

            await wait_until_async(has_second, interval_s=0.001)
            with pytest.raises(InvalidRequest, match="second is still being created from it"):
                await clusters.delete("copy")
            assert [each.id for each in (await world.metadata.state()).instances] == ["w2"]
            await copying

    in_world(scene)
