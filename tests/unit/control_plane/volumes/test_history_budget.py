"""The history budget on real storage nodes and a real control plane, in virtual time."""

import asyncio
import math
from dataclasses import replace

import pytest

from control_plane.state import rules
from control_plane.state.event_log import warnings_in
from control_plane.state.models.core import Backup
from control_plane.state.models.history import HistoryBudget
from control_plane.state.state import State
from control_plane.state.volumes.budget import set_history_budget
from control_plane.state.volumes.fork_points import ANY_LSN, ANY_TIME, Bound
from control_plane.state.volumes.ways_back import record_departure
from control_plane.volumes import history_budget, history_rules
from db_instance.engines.postgres.files.file_names import FILE_NAMES
from db_instance.files import ROOT
from db_instance.volume_io.local_pages import LocalPages
from db_instance.volume_io.volume_files import VolumeFiles
from operations.times import parse_time_us
from storage_node.compaction import constants
from storage_node.compaction.compressor import Compressor
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import GROUP, ONE, VOLUME, World, in_world, soon
from volume.errors import InvalidRequest, LsnCollected, StaleEpoch
from volume.limits import PAGE_SIZE_BYTES, PIN_S

_BUDGET = HistoryBudget(size_bytes=70_000)


@pytest.fixture(autouse=True)
def _prompt_compaction(monkeypatch):
    monkeypatch.setattr(constants, "CALM_S", 0.5)


def _segments(world: World, volume=VOLUME):
    return [world.nodes[name].host.segment(volume, GROUP) for name in "abcdef"]


async def _run(world: World, volume, rounds: int, turns: int = 1) -> None:
    """In each round, the copies whose turn it is flush a delta, and the control plane reconciles."""
    for round in range(rounds):
        content = world.rng.randbytes(PAGE_SIZE_BYTES)  # compression would shrink the history
        await volume.durable(lsn := volume.commit({ONE: content}))
        world.pages[lsn], world.times_us[lsn] = content, int(1e6 * SimClock().now())
        await asyncio.sleep(1.0)
        for name, segment in [*zip("abcdef", _segments(world, volume.id), strict=True)][
            round % turns :: turns
        ]:
            await world.nodes[name].flusher.flush(segment)
        await asyncio.sleep(1.0)
        await world.node_poller.poll(1.0)
        await world.volumes.windows.reconcile()
        await asyncio.sleep(0.1)  # so that no commit has the time of a sample


def test_history_stays_within_the_budget_and_its_earliest_time_can_be_cloned():
    async def scene(world: World) -> None:
        await world.metadata.change(set_history_budget, _BUDGET)
        volume = await world.open("w")
        await asyncio.sleep(PIN_S)
        await _run(world, volume, 30)
        for segment in _segments(world):
            assert segment.layers.history_bytes(segment.chain.timeline) <= _BUDGET.size_bytes
            assert not segment.layers.retains(min(world.pages))
        actual = world.volumes.windows.actual[VOLUME]
        assert actual.limit == "budget" and actual.needed_bytes > 100 * _BUDGET.size_bytes
        time_us = round(1e6 * actual.since_s)
        await world.forks.fork("main", "copy", Bound(ANY_LSN, time_us))
        copy = await world.open("w2", "copy")
        lsn = max(lsn for lsn, at_us in world.times_us.items() if at_us <= time_us)
        assert await copy.read([ONE]) == [world.pages[lsn]] and lsn < volume.vdl

    in_world(scene)


def test_history_that_compression_will_make_fit_is_not_cut(monkeypatch):
    def history_bytes(world: World) -> int:
        return max(each.layers.history_bytes(each.chain.timeline) for each in _segments(world))

    async def scene(world: World) -> None:
        volume = await world.open("w")
        await asyncio.sleep(PIN_S)
        with monkeypatch.context() as patch:
            patch.setattr(Compressor, "step", lambda _: asyncio.sleep(0, 0))
            await _run(world, volume, 12)
            await soon(lambda: all(it.layers.backlog.deltas == 0 for it in _segments(world)), 30)
            size_bytes = int(history_bytes(world) / 0.9)
            await world.metadata.change(set_history_budget, HistoryBudget(size_bytes=size_bytes))
            await world.node_poller.poll(1.0)
            await world.volumes.windows.reconcile()
        await soon(lambda: history_bytes(world) < 0.7 * size_bytes, 60)
        await _run(world, volume, 1)
        assert all(segment.layers.retains(min(world.pages)) for segment in _segments(world))

    in_world(scene)


def test_the_needed_budget_is_reported_if_the_images_of_the_copies_end_at_different_lsns():
    async def scene(world: World) -> None:
        await world.metadata.change(set_history_budget, _BUDGET)
        volume = await world.open("w")
        await asyncio.sleep(PIN_S)
        await _run(world, volume, 120, turns=6)
        assert len({segment.layers.retained_from for segment in _segments(world)}) > 2
        assert world.volumes.windows.actual[VOLUME].needed_bytes > 100 * _BUDGET.size_bytes

    in_world(scene)


async def _backtrack(world: World, time_us: int):
    """Return the new writer, and the time of the way back."""
    await world.forks.fork("main", "main+", Bound(ANY_LSN, time_us))
    async with world.clusters.departures.leaving("main") as departure:
        until_s = departure.until_s
        await world.metadata.change(
            lambda state: rules.replace_volume(
                record_departure(state, departure), "main", "main+", f"main~{until_s}", until_s
            )
        )
    return await world.open(f"w{until_s}"), round(1e6 * until_s)


async def _page_at(world: World, time_us: int) -> bytes:
    await world.forks.fork(
        "main", name := f"copy{len(world.metadata.known.records)}", Bound(ANY_LSN, time_us)
    )
    copy = await world.open(name, name)
    (found,) = await copy.read([ONE])
    await copy.close()
    return found


def _named_times_us(refusal) -> list[int]:
    return list(map(parse_time_us, str(refusal.value).split("'")[1::2]))


def test_the_budget_takes_older_volumes_and_keeps_the_way_back():
    async def scene(world: World) -> None:
        first = await world.open("w")
        await _run(world, first, 4)
        times_us = [each + 1_000_000 for each in world.times_us.values()]
        second, old_way_back_us = await _backtrack(world, times_us[1])
        await _run(world, second, 4)
        last_page = world.pages[max(world.pages)]
        third, way_back_us = await _backtrack(world, times_us[2])
        assert len(world.metadata.known.earlier_volumes("main")) == 2
        await world.metadata.change(set_history_budget, HistoryBudget(size_bytes=1000))
        await _run(world, third, 10)
        assert len(world.metadata.known.earlier_volumes("main")) == 1
        assert await _page_at(world, way_back_us) == last_page
        for time_us in (*times_us, old_way_back_us):
            with pytest.raises(LsnCollected, match="earliest restorable time") as refusal:
                await _page_at(world, time_us)
        assert await _page_at(world, *_named_times_us(refusal)) in world.pages.values()
        await asyncio.gather(first.close(), second.close())

    in_world(scene)


def test_history_that_is_not_uploaded_goes_only_for_a_full_disk_and_with_a_warning(monkeypatch):
    async def scene(world: World) -> None:
        await world.metadata.change(set_history_budget, _BUDGET)
        await world.metadata.change(lambda state: replace(state, backups=(Backup("main", "id", on=True),)))
        volume = await world.open("w")
        await _run(world, volume, 20)
        await asyncio.sleep(PIN_S + 60)
        await _run(world, volume, 1)
        assert all(segment.layers.retains(1) for segment in _segments(world))
        assert world.volumes.windows.actual[VOLUME].waits_for_backup
        assert not warnings_in(world.metadata.known)
        for module in history_rules, history_budget:
            monkeypatch.setattr(module, "FREE_BYTES_MIN", 1 << 40)
        await _run(world, volume, 2)
        assert not any(segment.layers.retains(1) for segment in _segments(world))
        (warning,) = warnings_in(world.metadata.known)
        assert "before its backup had it" in warning.message

    in_world(scene)


def test_a_stopped_cluster_gives_up_history_after_its_nodes_have_restarted():
    async def scene(world: World) -> None:
        volume = await world.open("w")
        await _run(world, volume, 10)
        await volume.close()
        await world.metadata.change(rules.change_spec, "main", stopped=True)
        for name in "abcdef":
            await world.restart_node(name)
        await world.metadata.change(set_history_budget, HistoryBudget(size_bytes=1000))
        for _ in range(5):
            await asyncio.sleep(PIN_S / 2)
            await world.node_poller.poll(1.0)
            await world.volumes.windows.reconcile()
        assert not any(segment.layers.retains(min(world.pages)) for segment in _segments(world))

    in_world(scene)


@pytest.mark.usefixtures("slow_openings")
def test_every_commit_slows_down_while_deltas_without_an_image_lack_space(monkeypatch, tmp_path):
    monkeypatch.setattr(constants, "WAITING_BYTES_MIN", 1)
    monkeypatch.setattr(constants, "CALM_S", 30.0)

    async def scene(world: World) -> None:
        await world.metadata.change(set_history_budget, HistoryBudget(size_bytes=2000))
        volume = await world.open("w")
        files = VolumeFiles(volume, SimClock(), LocalPages(tmp_path), FILE_NAMES)
        await files.open(0, 0)
        ino = await files.call(files.tree.names.create, ROOT, b"log", 0o100600, 0, 0)
        await files.call(files.tree.write, ino, 0, b"record")
        for _ in range(6):
            for node in world.nodes.values():
                node.compactor.on_opening()  # which keeps compaction from its work for some seconds
            await _run(world, volume, 1)
        await soon(lambda: volume.is_throttled, 8.0)
        assert volume.status.throttle_level and not volume.fast_log.is_open
        sync = files.begin_sync(ino, data_only=True)
        assert not files.commit_small(sync)
        await files.finish(sync)
        await soon(lambda: not volume.is_throttled, 60.0)
        assert _segments(world)[0].layers.backlog.deltas < 4

    in_world(scene)


@pytest.mark.parametrize("budget", [HistoryBudget(), HistoryBudget(101), HistoryBudget(5, 5)])
def test_an_invalid_budget_is_refused(budget):
    with pytest.raises(InvalidRequest, match="1 to 100 percent"):
        set_history_budget(State(), budget)


def test_the_way_back_has_every_commit_of_a_writer_that_never_pauses():
    async def scene(world: World) -> None:
        volume, acknowledged = await world.open("w"), []
        await _run(world, volume, 1)
        early_us = int(1e6 * SimClock().now())

        async def write() -> None:
            while True:
                await volume.durable(volume.commit({ONE: (content := world.rng.randbytes(PAGE_SIZE_BYTES))}))
                acknowledged.append(content)

        writing = asyncio.create_task(write())
        await soon(lambda: len(acknowledged) > 3)
        _, way_back_us = await _backtrack(world, early_us)
        await asyncio.wait([writing], timeout=2)
        assert isinstance(writing.exception(), StaleEpoch)
        assert await _page_at(world, way_back_us) not in acknowledged[:-1]

    in_world(scene)


def test_a_pinned_commit_does_not_stand_in_for_a_later_time_that_is_gone():
    async def scene(world: World) -> None:
        volume = await world.open("w")
        await asyncio.sleep(PIN_S)
        await _run(world, volume, 4)
        await soon(lambda: all(it.layers.backlog.deltas == 0 for it in _segments(world)), 30)
        pinned = volume.vdl
        for segment in _segments(world):
            segment.retention.pin("a reader", pinned, math.inf)
        await _run(world, volume, 1)
        asked_us = int(1e6 * SimClock().now())
        await world.metadata.change(set_history_budget, _BUDGET)
        await _run(world, volume, 30)
        assert (await world.forks.find("main", Bound(pinned, ANY_TIME))).point.lsn == pinned
        with pytest.raises(LsnCollected, match="earliest restorable time") as refusal:
            await _page_at(world, asked_us)
        (named_us,) = _named_times_us(refusal)
        expected = max(lsn for lsn, time_us in world.times_us.items() if time_us <= named_us)
        assert await _page_at(world, named_us) == world.pages[expected]

    in_world(scene)


def test_a_time_in_the_future_is_refused():
    async def scene(world: World) -> None:
        await _run(world, await world.open("w"), 1)
        with pytest.raises(InvalidRequest, match="in the future"):
            await _page_at(world, int(1e6 * (SimClock().now() + 60)))

    in_world(scene)
