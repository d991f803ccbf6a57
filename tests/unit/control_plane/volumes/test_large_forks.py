"""Forks of a volume with many protection groups, on real storage nodes."""

import asyncio
from collections import Counter

import pytest

from control_plane.state import rules
from control_plane.state.volumes.fork_points import ANY_LSN, Bound
from control_plane.volumes.deletion_rules import orphan_segments
from control_plane.volumes.orphans import drop_orphans
from storage_node.rpc import log_search
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import SEGMENT_BYTES, VOLUME, World, in_world, page, soon
from volume.limits import PAGE_SIZE_BYTES

_GROUPS = 12
_PAGES = [1 + group * SEGMENT_BYTES // PAGE_SIZE_BYTES for group in range(_GROUPS)]
_FORK = VOLUME + 1


async def _write(world: World, text: str, name: str = "main", count: int = _GROUPS) -> dict[int, int]:
    """Commit once in each of `count` groups. Return a time after each commit, by its LSN."""
    volume, times = await world.open(f"w-{text}", name), {}
    await volume.grow(_PAGES[-1])
    for each in _PAGES[:count]:
        await volume.durable(lsn := volume.commit({each: page(text)}))
        times[lsn] = int(1e6 * SimClock().now())
        await asyncio.sleep(0.2)
    await volume.close()
    return times


async def _read(world: World, name: str) -> list[bytes]:
    volume = await world.open(f"r-{name}", name)
    found = await volume.read(_PAGES)
    await volume.close()
    return found


async def _delete(world: World, name: str) -> None:
    state = await world.metadata.change(rules.delete_volume, name)
    await world.node_poller.poll(1.0)
    reports = {node: seen.report for node, seen in world.node_poller.node_reports().items()}
    await drop_orphans(world.rpc_clients, state.nodes, orphan_segments(state, reports, reports), 1000)


def _count_requests(world: World, node: str) -> Counter[str]:
    counts, handlers = Counter[str](), world.network.listening(f"{node}:1").handlers.unary
    for name, handle in list(handlers.items()):

        async def counted(data: bytes, name=name, handle=handle) -> bytes:
            counts[name.rpartition("/")[2]] += 1
            return await handle(data)

        if not name.endswith(("Gossip", "NodeStatus")):
            handlers[name] = counted
    return counts


def test_each_step_of_a_fork_is_one_request_for_each_node() -> None:
    async def scene(world: World) -> None:
        await _write(world, "old")
        counts = _count_requests(world, "a")
        await world.forks.fork("main", "copy")
        assert len(world.disks["a"].list("segments")) == _GROUPS + 1
        await _delete(world, "copy")
        assert counts == dict.fromkeys(
            ["TellTails", "LookBackAll", "Pin", "CreateAll", "CreateSegment", "DropVolume"], 1
        )
        assert list(world.nodes["a"].host.volumes) == [VOLUME] and not world.disks["a"].list("deferred")

    in_world(scene)


def test_forks_of_forks_outlive_their_sources_and_restarts() -> None:
    async def scene(world: World) -> None:
        await _write(world, "old")
        await world.forks.fork("main", "copy")
        await _write(world, "later")
        await _write(world, "own", "copy", 3)
        await world.forks.fork("copy", "second")
        await _write(world, "last", "second", 2)
        await _delete(world, "copy")
        for name in list(world.nodes):
            await world.restart_node(name)
            assert not world.nodes[name].host.segments_of(_FORK)
        assert await _read(world, "second") == [*2 * [page("last")], page("own"), *9 * [page("old")]]

    in_world(scene)


@pytest.mark.parametrize("slice_s", [0.0, 0.5])
def test_every_commit_is_found_by_its_time(monkeypatch: pytest.MonkeyPatch, slice_s: float) -> None:
    monkeypatch.setattr(log_search, "_SLICE_S", slice_s)

    async def scene(world: World) -> None:
        times = await _write(world, "old")
        for count, (lsn, time_us) in enumerate(times.items(), 1):
            found = await world.forks.find("main", Bound(ANY_LSN, time_us))
            assert found.point.lsn == lsn
            assert [end for end in found.point.group_ends.values() if end] == list(times)[:count]
        assert await world.forks.fork("main", "copy") == found
        assert (await world.forks.find("copy", None)).commit_us == found.commit_us

    in_world(scene)


def test_a_fork_that_has_lost_its_source_gets_the_layers_of_a_deferred_peer() -> None:
    async def scene(world: World) -> None:
        await _write(world, "old")
        await world.forks.fork("main", "copy")
        world.disks["a"].flip_bit(f"segments/{VOLUME}-1/manifest")
        await world.restart_node("a")
        segment = world.nodes["a"].host.segment(_FORK, 1)
        assert segment.failed
        await soon(lambda: not segment.failed, 30)
        await world.restart_node("a")
        assert world.nodes["a"].host.segment(_FORK, 1).layers.layers

    in_world(scene)


def test_a_deferred_segment_reports_the_layers_that_it_shares() -> None:
    async def scene(world: World) -> None:
        await _write(world, "old")
        await world.forks.fork("main", "copy")
        await world.rpc_clients.node_status("a:1", 1.0)
        await (source := world.nodes["a"].host.segment(VOLUME, 1)).flush()
        report, size = await world.rpc_clients.node_status("a:1", 1.0), source.layers.size_bytes
        segments = [each.segments[1] for each in report.volumes.values()]
        sizes = [(each.layer_bytes, each.shared_bytes) for each in segments]
        assert sizes == 2 * [(size, size)] and source.dependents

    in_world(scene)
