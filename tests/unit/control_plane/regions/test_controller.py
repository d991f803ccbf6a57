"""Two regions of a global database, each with a real control plane, in virtual time."""

import asyncio
import json
from itertools import count

import pytest

from clients.regions import FIRST_REGION_STATE
from cluster.scheduling.schedules import Job, Schedule, schedule_key
from cluster.security.secret_versions import with_password
from proto.clusters_pb2 import ChangeClusterRequest, GetRecordsRequest, Record, ResetClusterRequest
from proto.control_pb2 import DeleteClusterRequest
from proto.regions_pb2 import (
    CatchUpRequest,
    JoinRequest,
    LeaveRequest,
    PromoteRequest,
    Region,
    SwitchoverRequest,
)
from tests.unit.control_plane.simulated_deployment import Deployment, World, eventually, simulated
from volume.errors import InvalidRequest, VolumeBusy


def accepts_writes(region: Deployment) -> bool:
    return any(each.accepts_writes for each in region.processes())


async def global_database(world: World) -> tuple[Deployment, Deployment]:
    """Deploy the primary region `east` with one row, and the secondary region `west`."""
    east = await world.deploy()
    await east.insert("first")
    west = await add_secondary(world, east)
    assert (west.rows(), accepts_writes(west)) == (["first"], False)
    return east, west


async def add_secondary(world: World, east: Deployment, cluster: str = "") -> Deployment:
    west_control = east.control.replace("10.1.", f"10.{len(world.deployments) + 1}.")
    joined = await east.ask(
        JoinRequest(
            region=Region(name="west", sql="west:5440", control=west_control),
            primary=Region(name="east", sql="east:5440", control=east.control),
            cluster=cluster,
        )
    )
    west = await world.deploy(files={FIRST_REGION_STATE: joined.SerializeToString()})
    await west.ask(CatchUpRequest())
    return west


def forbid_two_primaries(world: World) -> None:
    def check() -> None:
        assert sum(map(accepts_writes, world.deployments)) <= 1, "two regions accept writes"

    world.invariants.append(check)


def partition(world: World, east: Deployment, west: Deployment) -> None:
    world.network.cut(east.control, west.control)
    world.network.cut(west.control, east.control)


async def until_replicating(primary: Deployment, secondary: Deployment) -> None:
    """Wait until a new row of the primary has reached the secondary."""
    await eventually(lambda: accepts_writes(primary))
    await primary.insert(f"row {len(primary.rows())}")
    await eventually(lambda: secondary.rows() == primary.rows())
    assert not accepts_writes(secondary)


async def start_lagging_switchover(world: World, primary: Deployment, asked: Deployment) -> asyncio.Task:
    """Start a switchover in which the secondary passes the first lag check, and then lacks the last commit."""
    world.replicates = False
    primary.writer().last_row = "last"
    switchover = asyncio.create_task(asked.ask(SwitchoverRequest()))
    await eventually(lambda: not accepts_writes(primary))
    return switchover


@simulated
async def test_a_switchover_waits_for_the_secondary_and_loses_no_commit(world):
    east, west = await global_database(world)
    forbid_two_primaries(world)
    switchover = await start_lagging_switchover(world, east, asked=west)
    await asyncio.sleep(0.5)
    assert not (switchover.done() or accepts_writes(east) or accepts_writes(west))

    world.replicates = True
    await switchover
    await until_replicating(west, east)
    assert west.rows()[:2] == ["first", "last"]


@simulated
async def test_a_slow_checkpoint_does_not_prevent_a_switchover(world):
    east, west = await global_database(world)
    forbid_two_primaries(world)
    east.writer().checkpoint_s = 3600
    await west.ask(SwitchoverRequest())
    await until_replicating(west, east)


async def warns_of_checkpoint(region: Deployment) -> bool:
    return any(b"did not finish a checkpoint" in each for each in (await region.stored_values()).values())


@simulated
async def test_only_a_secondary_region_is_cloned_after_a_checkpoint(world):
    east, west = await global_database(world)
    east.writer().checkpoint_s = west.writer().checkpoint_s = 10
    cloning = asyncio.gather(east.clone("copy"), west.clone("copy"))
    await asyncio.sleep(5)
    await east.insert("during the checkpoint")
    await cloning
    assert east.rows("copy") == ["first"]
    assert west.rows("copy") == ["first", "during the checkpoint"]
    assert not await warns_of_checkpoint(west)


@simulated
async def test_a_secondary_region_is_cloned_with_a_warning_if_its_checkpoint_is_slow(world):
    _, west = await global_database(world)
    west.writer().checkpoint_s = 3600
    await west.clone("copy")
    assert west.rows("copy") == ["first"]
    assert await warns_of_checkpoint(west)


@simulated
async def test_a_switchover_to_a_secondary_that_becomes_unreachable_is_rolled_back(world):
    east, west = await global_database(world)
    forbid_two_primaries(world)
    switchover = await start_lagging_switchover(world, east, asked=east)
    partition(world, east, west)
    with pytest.raises(VolumeBusy, match="east remains the primary, because west is not catching up"):
        await switchover
    await eventually(lambda: accepts_writes(east))
    assert east.rows() == ["first", "last"]


@simulated
async def test_an_interrupted_switchover_leaves_exactly_one_primary(world):
    east, west = await global_database(world)
    forbid_two_primaries(world)
    for writes in count(1):
        assert await east.interrupt(east.ask(SwitchoverRequest()), writes)
        if (await east.status()).regions.primary == "west":
            break
        await until_replicating(east, west)
    assert writes > 2, "a crash came while the primary had stopped writing"
    await until_replicating(west, east)


@simulated
async def test_the_old_primary_fails_back_and_keeps_its_lost_commits_in_a_snapshot(world):
    east, west = await global_database(world)
    with pytest.raises(InvalidRequest, match="the primary east is reachable"):
        await west.ask(PromoteRequest())
    await asyncio.sleep(1)
    partition(world, east, west)
    await asyncio.sleep(0.2)
    await east.insert("lost")
    await west.ask(PromoteRequest(force=True))
    await eventually(lambda: accepts_writes(west))

    world.network.heal()
    crashes = 0
    while await east.interrupt(eventually(lambda: east.rows() == ["first"]), after_writes=crashes + 1):
        crashes += 1
    assert crashes >= 2, "one crash came after the snapshot, and before the backtrack"
    await until_replicating(west, east)
    assert list((await east.status()).regions.lost) == ["lost-2"]
    await east.clone("salvage", source="lost-2")
    assert east.rows("salvage") == ["first", "lost"]


@simulated
async def test_a_primary_that_was_down_during_a_promotion_never_accepts_writes_again(world):
    east, west = await global_database(world)
    await east.crash_control_plane()
    await east.agents["m1"].crash()
    await west.ask(PromoteRequest())
    await eventually(lambda: accepts_writes(west))

    forbid_two_primaries(world)
    west.freeze_control_plane(1.0)  # so that east's writer could start before the regions have met
    await east.start_control_plane()
    east.start_machine("m1")
    await until_replicating(west, east)
    assert not (await east.status()).regions.lost


@simulated
async def test_a_secondary_that_leaves_accepts_writes_and_stops_replicating(world):
    east, west = await global_database(world)
    await west.ask(LeaveRequest())
    assert not (await east.status()).HasField("regions")
    await east.insert("east only")
    await west.insert("west only")
    await asyncio.sleep(0.5)
    assert (east.rows(), west.rows()) == (["first", "east only"], ["first", "west only"])


@simulated
async def test_another_cluster_switches_over_and_fails_back_without_changing_main(world):
    east, west_of_main = await global_database(world)
    await east.clone("shop")
    west = await add_secondary(world, east, "shop")
    writer_of_main = east.writer().engine

    def check() -> None:
        assert not (accepts_writes(west) and any(each.accepts_writes for each in east.processes("shop")))

    world.invariants.append(check)
    await west.ask(SwitchoverRequest())
    await eventually(lambda: accepts_writes(west))
    await east.restart_control_plane()
    await west.insert("of shop")
    await eventually(lambda: east.rows("shop") == ["first", "of shop"])

    await asyncio.sleep(1)
    partition(world, east, west)
    world.invariants.remove(check)
    await asyncio.sleep(0.2)
    await west.insert("lost")
    await east.ask(PromoteRequest(force=True, cluster="shop"))
    world.network.heal()
    await eventually(lambda: west.rows() == east.rows("shop") == ["first", "of shop"])

    assert east.writer().engine is writer_of_main
    await until_replicating(east, west_of_main)
    assert [each.cluster for each in (await west.status()).regions.members] == ["shop", "main"]


@simulated
async def test_a_cluster_keeps_its_name_address_and_data_while_it_has_regions(world):
    east = await world.deploy()
    await east.clone("shop", ttl_s=3)
    west = await add_secondary(world, east, "shop")
    await asyncio.sleep(4)
    for request in (
        DeleteClusterRequest(name="shop"),
        ResetClusterRequest(name="shop"),
        ChangeClusterRequest(name="shop", new_name="store"),
        ChangeClusterRequest(name="shop", port=5999),
        ChangeClusterRequest(name="shop", stopped=True),
    ):
        with pytest.raises(InvalidRequest, match="region of a global database"):
            await east.ask(request)

    await west.ask(LeaveRequest())
    await asyncio.sleep(4)
    assert not (await east.clusters())["shop"].expires_s  # it has outlived its time to live, and stays
    await east.ask(DeleteClusterRequest(name="shop"))
    await east.clone("shop")
    with pytest.raises(InvalidRequest, match="no other regions"):
        await east.ask(SwitchoverRequest(cluster="shop"))


@simulated
async def test_a_password_is_not_rotated_until_its_cluster_is_the_primary(world):
    _, west = await global_database(world)
    secret = json.dumps(with_password({"CreatedDate": 0}, "one", "keeper", "the first", 0))
    due = Schedule("rotation", Job.ROTATE_PASSWORD, "rate(7 days)", 0, secret="secret").to_json()
    texts = {"secret": secret, schedule_key("main", "rotation"): due}
    records = [Record(key=key, json=text, cluster="main") for key, text in texts.items()]
    await west.ask(ChangeClusterRequest(name="main", user="keeper", password="the first", record=records))

    async def has_rotated() -> bool:
        return (await west.ask(GetRecordsRequest(prefix="secret"))).record[0].json != secret

    await asyncio.sleep(6)
    assert not await has_rotated()
    await west.ask(SwitchoverRequest())
    await eventually(has_rotated, timeout_s=30)
