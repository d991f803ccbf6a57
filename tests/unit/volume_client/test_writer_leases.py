"""Which writer may respond to clients, and until when."""

import asyncio

import pytest

from control_plane.state import rules
from tests.simulation.sim_clock import SimClock
from tests.unit.volume.quorum_model import quorum_set as members_of
from tests.unit.volume_client.volume_world import GROUP, World, holds, in_world, members, soon
from volume.errors import StaleEpoch
from volume.limits import BUSY_HEARTBEAT_S, HEARTBEAT_S, LEASE_S, STALL_TOLERANCE_S


def test_a_partitioned_writer_stops_responding_and_continues_when_it_is_back() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await soon(lambda: holds(volume))
        world.cut("w", *"abcdef", "control")
        await asyncio.sleep(0.5 * LEASE_S)
        assert holds(volume), "nobody can have acknowledged anything else yet"
        await asyncio.sleep(0.6 * LEASE_S)
        assert not holds(volume)
        await asyncio.sleep(60)
        assert not holds(volume)
        world.network.heal()
        await soon(lambda: holds(volume))
        await volume.close()

    in_world(scenario)


@pytest.mark.parametrize(
    ("why", "cut", "lasts"),
    [
        ("four confirm", ["a", "b", "control"], True),
        ("three do not", ["a", "b", "c", "control"], False),
        ("the control plane does where storage does not", ["a", "b", "c"], True),
        ("the control plane alone", list("abcdef"), True),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_lease_lasts_while_storage_or_the_control_plane_confirms_it(
    why: str, cut: list[str], lasts: bool
) -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await soon(lambda: holds(volume))
        world.cut("w", *cut)
        for _ in range(40):
            await asyncio.sleep(LEASE_S / 30)
            assert holds(volume) or not lasts
        assert holds(volume) == lasts
        await volume.close()

    in_world(scenario)


def test_while_a_segment_of_group_0_is_replaced_both_confirm() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.begin(5, "g")
        await world.tell()
        await soon(lambda: members(volume).epoch == 2)
        world.cut("w", "a", "b", "control")
        await asyncio.sleep(3 * LEASE_S)
        assert holds(volume)
        world.cut("w", "g")
        await asyncio.sleep(3 * LEASE_S)
        assert not holds(volume)
        await volume.close()

    in_world(scenario)


def test_members_that_have_not_confirmed_it_end_a_lease_at_once() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        world.cut("w", "b", "c", "control")
        await asyncio.sleep(3 * LEASE_S)
        assert holds(volume), "A, D, E and F confirm it"
        volume._nodes.on_members(GROUP, members_of("a b c d e f+g", epoch=2))
        assert not holds(volume)
        await volume.close()

    in_world(scenario)


@pytest.mark.parametrize("confirmed_by", ["storage", "control"])
def test_a_newer_writer_is_alone_once_the_older_one_has_stopped_responding(confirmed_by: str) -> None:
    async def scenario(world: World) -> None:
        old = await world.open("w")
        await world.commit(old)
        if confirmed_by == "control":
            world.cut("w", *"abcdef")
            await asyncio.sleep(3 * LEASE_S)
        assert holds(old)
        world.cut("w", *"abcdef", "control")
        new = await world.open("w2")
        assert not holds(old)
        await world.commit(new)
        await old.close()
        await new.close()

    in_world(scenario)


@pytest.mark.parametrize(("commits", "heartbeat_s"), [(True, BUSY_HEARTBEAT_S), (False, HEARTBEAT_S)])
def test_a_lease_outlasts_a_standstill_and_a_newer_writer_waits_no_longer(
    commits: bool, heartbeat_s: float
) -> None:
    async def scenario(world: World) -> None:
        old, left_s = await world.open("w"), []
        for _ in range(80):
            await asyncio.sleep(0.05)
            if commits:
                await world.commit(old)
            left_s.append(old.lease.expiry_s - SimClock().monotonic())
        assert min(left_s[50:]) > STALL_TOLERANCE_S - 0.05
        world.cut("w", *"abcdef", "control")
        lost_s = SimClock().monotonic()
        new = await world.open("w2")
        assert not holds(old)
        assert SimClock().monotonic() - lost_s < STALL_TOLERANCE_S + heartbeat_s + 0.05
        await old.close()
        await new.close()

    in_world(scenario)


def test_a_new_writer_does_not_wait_if_the_older_one_has_no_lease() -> None:
    async def scenario(world: World) -> None:
        old = await world.open("w")
        await old.close()
        await asyncio.sleep(2 * LEASE_S)
        began = asyncio.get_running_loop().time()
        new = await world.open("w2")
        assert asyncio.get_running_loop().time() - began < 0.5 * LEASE_S
        await new.close()

    in_world(scenario)


def test_a_writer_learns_of_a_newer_epoch_from_the_control_plane() -> None:
    async def scenario(world: World) -> None:
        old = await world.open("w")
        world.cut("w", *"abcdef")
        await world.metadata.change(rules.grant_epoch, "main", "w2")
        async with asyncio.timeout(5):
            assert isinstance(await old.fenced, StaleEpoch)
        await asyncio.sleep(2 * LEASE_S)
        assert not holds(old)
        await old.close()

    in_world(scenario)
