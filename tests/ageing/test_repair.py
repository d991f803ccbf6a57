"""Repair needs the space of the damage and the time of the current state, however long the history is."""

import asyncio
from functools import cache
from typing import Final

import pytest

from clients.storage import StorageClient
from proto import storage_pb2 as pb
from storage_node.store.segment_host import LOG_RESERVE_BYTES
from tests.ageing.aged_group import GROUP, TIMELINE, VOLUME, AgedGroup, with_group
from tests.ageing.repair_steps import repair_step_lines
from tests.simulation.process import Process
from volume.errors import NotYetComplete
from volume.ids import Lsn
from volume.limits import GIB

_ROUNDS: Final = 14
_AGES: Final = [_ROUNDS, pytest.param(100, marks=pytest.mark.nightly)]
_NO_ROOM_FOR_HISTORY: Final = GIB // 2


def _client(group: AgedGroup, name: str) -> StorageClient:
    return StorageClient(group.network.host("client", Process("client")), f"{name}:1")


def _corrupt(group: AgedGroup, name: str, layer: str) -> None:
    group.disks[name].flip_bit(group.segment(name).layers.folder.path(layer), 60)


async def _scrub(group: AgedGroup, name: str) -> None:
    (scrub := group.nodes[name].scrub).start()
    await group.until(lambda: not scrub.report.running, 3000)
    assert len(scrub.report.mended) == len(scrub.report.found) == 1, scrub.report


# Pages grow for 512 rounds, so a compressed history needs more than that to reach ten times the data.
@pytest.mark.parametrize("rounds", [_ROUNDS, pytest.param(1000, marks=pytest.mark.nightly)])
def test_history_does_not_delay_a_vote(rounds: int) -> None:
    costs = []

    async def work(group: AgedGroup) -> None:
        assert group.segment("a").layers.size_bytes > 11 * group.current_bytes("a")
        if costs:
            for name in group.voters:
                group.nodes[name].retention.set_window(VOLUME, Lsn(2**63 - 1))
            await group.until(lambda: group.segment("a").layers.size_bytes == group.current_bytes("a"), 200)
            await asyncio.sleep(5)
        await group.begin_replacing("f", "g")
        await group.until(group.is_filled)
        costs.append(group.written["g"])
        group.check("g")

    for _ in range(2):
        with_group(work, rounds)
    with_history, without = costs
    assert with_history <= 1.5 * without


@pytest.mark.parametrize("rounds", _AGES)
def test_a_replacement_gets_its_history_while_it_serves(rounds: int) -> None:
    async def work(group: AgedGroup) -> None:
        await group.replace("f", "g")
        await group.age(3)
        await group.until(lambda: group.has_history("g"), 600)
        await asyncio.sleep(1)
        group.check_history("g")
        await group.restart("g")
        group.check_history("g")

    with_group(work, rounds)


def test_a_replacement_refuses_the_history_that_it_lacks_also_after_a_restart() -> None:
    async def work(group: AgedGroup) -> None:
        pinned, old, end = Lsn(100), 200, group.end
        for name in group.voters:
            group.nodes[name].retention.pin(VOLUME, "reader", pinned)
        group.limit_disk("g", _NO_ROOM_FOR_HISTORY)
        await group.replace("f", "g")
        await group.restart("g")
        client, timeline = _client(group, "g"), TIMELINE.encode()
        group.check("g")
        group.check_at("g", pinned)
        assert group.nodes["g"].retention.pin(VOLUME, "reader", pinned) == [GROUP]
        assert group.nodes["g"].retention.pin(VOLUME, "other", Lsn(old)) == []
        with pytest.raises(NotYetComplete):
            group.check_at("g", old)
        search = pb.LookBackRequest(volume=VOLUME, lsn=old, time_us=2**62, timeline=timeline)
        with pytest.raises(NotYetComplete):
            await client.ask(search, pb.LookBackReply)
        found = await client.ask(pb.LookBackAllRequest(search=search, group=[GROUP]), pb.LookBackAllReply)
        assert not found.group
        assert not found.searched
        search.lsn = end
        assert (await client.ask(search, pb.LookBackReply)).end == end
        ask = pb.GossipAsk(volume=VOLUME, scl=old)
        (answer,) = (await client.ask(pb.GossipRequest(ask=[ask], node="a"), pb.GossipReply)).answer
        assert (answer.frames, answer.log_start) == (b"", 0), "the peer keeps its own history"
        with pytest.raises(NotYetComplete):  # a backup
            await client.ask(pb.GossipRequest(ask=[ask]), pb.GossipReply)
        await asyncio.sleep(15)
        (answer,) = (await client.ask(pb.GossipRequest(ask=[ask], node="a"), pb.GossipReply)).answer
        assert answer.log_start > old, "no other member may be left"
        group.limit_disk("g", 4 * GIB)
        await group.until(lambda: group.has_history("g"), 600)
        await asyncio.sleep(1)
        group.check_history("g")

    with_group(work, _ROUNDS)


def test_members_that_are_replaced_in_turn_leave_the_group_its_history() -> None:
    async def work(group: AgedGroup) -> None:
        for old, new in zip("abcdef", "ghijkl", strict=True):
            group.limit_disk(new, _NO_ROOM_FOR_HISTORY)
            await group.replace(old, new)
            assert sum(map(group.has_history, group.voters)) >= 4
        for name in group.voters:
            group.limit_disk(name, 4 * GIB)
        await group.until(lambda: all(map(group.has_history, group.voters)), 600)
        await asyncio.sleep(1)
        for name in group.voters:
            group.check_history(name)

    with_group(work, 5)


@pytest.mark.parametrize(
    "found_by", ["scrub", *(pytest.param(it, marks=pytest.mark.nightly) for it in ("restart", "read"))]
)
@pytest.mark.parametrize("kind", ["delta", "image"])
def test_a_corrupt_layer_needs_only_its_own_space(kind: str, found_by: str) -> None:
    async def work(group: AgedGroup) -> None:
        layers = group.segment("a").layers
        among = group.current("a") if (kind, found_by) == ("image", "read") else layers.layers
        info = next(it for it in reversed(among) if it.kind == kind)
        others, before = set(layers.layers) - {info}, group.written["a"]
        size = layers.reader(info.name).content.size
        if found_by == "restart":
            group.disks["a"].remove(layers.folder.path(info.name))
            await group.disks["a"].sync_folder(group.segment("a").folder)
            await group.restart("a")
        else:
            _corrupt(group, "a", info.name)
        group.limit_disk("a", LOG_RESERVE_BYTES + 2 * size)
        if found_by == "scrub":
            await _scrub(group, "a")
        elif found_by == "read":
            group.segment("a").condition.mark_corrupt(OSError("a read has failed"))
        await group.until(lambda: group.segment("a").failed is None)
        assert group.written["a"] - before <= 2 * size
        assert others < set(group.segment("a").layers.layers)
        await group.restart("a")
        group.check_history("a")

    with_group(work, 5)


@pytest.mark.parametrize("room", [pytest.param(2.0, marks=pytest.mark.nightly), 0.1])
def test_a_corrupt_base_image_needs_no_second_copy_of_the_history(room: float) -> None:
    async def work(group: AgedGroup) -> None:
        begins = group.end
        for name in group.voters:
            group.nodes[name].retention.set_window(VOLUME, begins)
        await group.until(lambda: not any(map(group.has_history, group.voters)), 200)
        await group.age(12)
        _corrupt(group, "a", group.segment("a").layers.layers[-1].name)
        group.limit_disk("a", LOG_RESERVE_BYTES + round(room * group.current_bytes("a")))
        await _scrub(group, "a")
        group.check("a")
        group.limit_disk("a", 4 * GIB)
        await group.until(lambda: group.segment("a").layers.retains(begins), 600)
        group.check_at("a", begins)

    with_group(work, 4)


def test_a_timeout_discards_nothing() -> None:
    async def work(group: AgedGroup) -> None:
        await asyncio.sleep(60)  # until the history is compressed
        await group.begin_replacing("f", "g")
        finishing = asyncio.create_task(group.finish_replacing("f", "g"))
        total = group.segment("a").layers.size_bytes
        for share in (0.3, 0.6):
            await group.until(lambda share=share: group.written["g"] > share * total, 600)
            for name in "abcdef":
                group.network.cut(name, "g")
            await asyncio.sleep(6)
            group.network.heal()
        await finishing
        await group.until(lambda: group.has_history("g"), 600)
        await asyncio.sleep(1)
        group.check_history("g")
        assert group.written["g"] < 1.1 * (group.segment("g").layers.size_bytes + group.current_bytes("g"))

    with_group(work, _ROUNDS)


@pytest.mark.parametrize("rounds", _AGES)
def test_a_returning_node_copies_layers_instead_of_replaying_the_log(rounds: int) -> None:
    async def work(group: AgedGroup) -> None:
        own, node = set(group.segment("f").layers.layers), group.nodes["f"]
        for name in "abcde":
            group.network.cut("f", name)
        await group.age(rounds, "abcde")
        missed = group.nodes["a"].host.log.bytes_appended - (before := node.host.log.bytes_appended)
        group.network.heal()
        await group.until(lambda: group.is_filled("f"), 600)
        assert node.host.log.bytes_appended - before < missed / 5
        assert {it for it in own if it.kind == "delta"} < set(group.segment("f").layers.layers)
        await asyncio.sleep(60)
        await group.restart("f")
        group.check_history("f")

    with_group(work, 2)


@cache
def _lines(layers: int) -> dict[str, float]:
    return repair_step_lines(layers)


@pytest.mark.parametrize("layers", [4_000, pytest.param(300_000, marks=pytest.mark.nightly)])
@pytest.mark.parametrize("work", ["list layers", "list layers for a backup", "scrub", "gossip"])
def test_no_step_grows_with_the_layers(work: str, layers: int) -> None:
    assert _lines(layers)[work] <= 1.2 * _lines(2_000)[work]
