"""Idle protection groups cost storage nodes no periodic work, and still catch up and lose their expired history."""

import asyncio
from collections.abc import Iterable

import pytest

from control_plane.probes.node_status import _row_reports, _segment_report
from storage_node.budget import NodeBudget
from storage_node.compaction import constants
from storage_node.layers.coverage import NEWEST
from storage_node.repair import gossip
from storage_node.rpc import change_log
from storage_node.rpc.status_report import StatusReport
from storage_node.store import activity, flusher
from storage_node.store.segment_store import SegmentStore
from tests.unit.volume_client.volume_world import SEGMENT_BYTES, VOLUME, World, in_world, page, soon
from volume.limits import PAGE_SIZE_BYTES, PIN_S
from volume_client.volume import Volume

_GROUPS = 8
_PER_GROUP = SEGMENT_BYTES // PAGE_SIZE_BYTES


@pytest.fixture(autouse=True)
def _few_groups_are_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gossip, "_ASKS_MAX", 2)
    monkeypatch.setattr(activity, "_SWEEP_SEGMENTS", 1)


async def _write(volume: Volume, groups: Iterable[int]) -> None:
    await volume.durable(volume.commit({1 + n * _PER_GROUP: page(f"{volume.vdl}") for n in groups}))
    await asyncio.sleep(2.0)


async def _written(world: World) -> tuple[Volume, SegmentStore]:
    """Write to every group. Return the volume, and the last segment of node a."""
    volume = await world.open("w")
    await volume.grow(_GROUPS * _PER_GROUP)
    await _write(volume, range(_GROUPS))
    return volume, list(world.nodes["a"].host.segments_of(VOLUME))[-1]


def test_nothing_but_the_sweep_touches_an_idle_segment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(activity, "_SWEEP_SEGMENTS", 0)
    touched = set[str]()

    class Watched(SegmentStore):
        """A segment that records the use of its attributes."""

        def __getattribute__(self, name: str) -> object:
            touched.add(name)
            return super().__getattribute__(name)

    async def scenario(world: World) -> None:
        (volume, idle), report = await _written(world), StatusReport(world.nodes["a"])
        await asyncio.sleep(40.0)  # compaction watches a segment for 30 s after its last write
        cursor, idle.__class__ = report.build().cursor, Watched
        for _ in range(10):
            await _write(volume, [0])
            reply = report.build(cursor)
            assert [(each.group, each.scl) for each in reply.segment] == [(0, volume.vdl)]
            cursor = reply.cursor
        assert not touched
        await volume.close()

    in_world(scenario)


@pytest.mark.parametrize("peers_send_digests", [True, False])
def test_a_segment_that_has_missed_its_last_log_catches_up_without_a_writer(peers_send_digests: bool) -> None:
    async def scenario(world: World) -> None:
        volume, lagging = await _written(world)
        for node in () if peers_send_digests else world.nodes.values():
            node.gossip.digest_for = lambda request: []  # a malformed digest
        await asyncio.sleep(10.0)
        world.cut("a", "w")
        await _write(volume, [lagging.id.group])
        await volume.close()
        await soon(lambda: lagging.chain.durable_scl == lagging.chain.known_vdl == volume.vdl, 120.0)

    in_world(scenario)


def test_an_idle_segment_loses_its_expired_history() -> None:
    async def scenario(world: World) -> None:
        (volume, idle), node = await _written(world), world.nodes["a"]
        for _ in range(4):
            await _write(volume, [idle.id.group])
            await node.flusher.flush(idle)
        await volume.close()
        await asyncio.sleep(2 * PIN_S)
        assert len(idle.layers.layers) == 5
        node.retention.set_window(VOLUME, NEWEST)
        await soon(lambda: [info.kind for info in idle.layers.layers] == ["image"], 60.0)

    in_world(scenario)


def test_a_new_writer_does_not_make_a_node_report_idle_segments() -> None:
    async def scenario(world: World) -> None:
        (volume, _), report = await _written(world), StatusReport(world.nodes["a"])
        await volume.close()
        cursor, volume = report.build().cursor, await world.open("w2")
        await _write(volume, [0])
        assert [(each.group, each.known_vdl) for each in report.build(cursor).segment] == [(0, volume.vdl)]
        await volume.close()

    in_world(scenario)


def test_rows_report_the_same_as_the_messages() -> None:
    async def scenario(world: World) -> None:
        (volume, last), node = await _written(world), world.nodes["a"]
        await node.flusher.flush(last)
        await _write(volume, [last.id.group, 0])
        node.host.segment(VOLUME, 0).condition.fail("broken")
        old, new = StatusReport(node).build(), StatusReport(node).build(in_rows=True)
        assert not old.rows and new.segment[:] == old.segment[:1] and new.segment[0].failure == "broken"
        assert list(_row_reports(new.rows)) == list(map(_segment_report, old.segment[1:]))
        await volume.close()

    in_world(scenario)


def test_an_active_segment_does_not_wait_for_compaction_behind_idle_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(activity, "_SWEEP_SEGMENTS", 0)
    monkeypatch.setattr(constants, "CHANGED_MAX", 0)

    async def scenario(world: World) -> None:
        volume, active = await _written(world)
        for _ in range(4):
            await _write(volume, [active.id.group])
            await world.nodes["a"].flusher.flush(active)
        await volume.close()
        await soon(lambda: active.layers.layers[0].kind == "image", 120.0)

    in_world(scenario)


def test_a_status_is_partial_only_if_all_changes_are_known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_log, "_DROPPED_MAX", 1)

    async def scenario(world: World) -> None:
        (volume, last), node = await _written(world), world.nodes["a"]
        await volume.close()
        cursor = (report := StatusReport(node)).build().cursor
        assert not report.build(b"nonsense").is_partial and not StatusReport(node).build(cursor).is_partial
        node.retention.set_window(VOLUME, 5)
        await node.drop_segment(*last.key, 9)
        reply = report.build(cursor)
        assert reply.is_partial and [each.group for each in reply.dropped] == [last.id.group]
        assert [each.window_from for each in reply.volume] == [5]
        await node.drop_segment(VOLUME, 0, 9)
        reply = report.build(cursor)
        assert not reply.is_partial and len(reply.segment) == len(node.host.segments)

    in_world(scenario)


@pytest.mark.parametrize("factor", [1, 2])
def test_one_round_flushes_many_small_logs_down_to_the_budget(
    factor: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(world: World) -> None:
        (volume, _), node = await _written(world), world.nodes["a"]
        node.host.budget, limit = NodeBudget(log_factor=factor), node.flusher.hot_bytes // 3
        monkeypatch.setattr(flusher, "_SEGMENTS_PER_FACTOR", 1)
        monkeypatch.setattr(flusher, "_NODE_FLUSH_BYTES", limit)
        monkeypatch.setattr(flusher, "RESERVE_BYTES", 0)
        await node.flusher.flush_what_is_due()
        assert (factor - 1) * limit < node.flusher.hot_bytes <= factor * limit
        await volume.close()

    in_world(scenario)


def test_a_lost_quorum_names_only_a_few_groups() -> None:
    async def scenario(world: World) -> None:
        volume, _ = await _written(world)
        world.cut("w", *"abcdefg")
        volume.commit({1: page("waits")})
        await soon(
            lambda: volume.status.waits_for.endswith("pg2 are needed, 0 answer, and likewise in 5 more"), 60.0
        )
        await volume.close()

    in_world(scenario)
