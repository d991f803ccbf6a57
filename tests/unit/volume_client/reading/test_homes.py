"""Which node serves which stripe, depending on the load of the disks."""

import asyncio
from collections import Counter

import pytest

from runtime.system.disk_load import DiskUse
from tests.unit.volume_client.volume_world import ZONES, in_world
from volume.disk_state import DiskState
from volume.quorum_set import Member
from volume_client.reading.homes import STRIPE_PAGES, NodeDisk, weighted_homes
from volume_client.reading.read_plan import HedgeBudget, ReadZones

_MEMBERS = [Member(slot, node, f"{node}:1", ZONES[node]) for slot, node in enumerate("abcdef")]
_ROOM = {"is_saturated": False, "was_saturated": False}


def _homes(own_az="az1", zones=ReadZones.AUTO, silent="", **by_zone):
    disks = {
        each.node: NodeDisk(each.az, True, True, 500, 0.02, 1.0)._replace(**by_zone.get(each.az, {}))
        for each in _MEMBERS
        if each.node not in silent
    }
    return [each.node for each in weighted_homes(_MEMBERS, disks, own_az, zones)]


@pytest.mark.parametrize(
    ("why", "given", "nodes"),
    [
        ("saturated", {}, "abcdef"),
        ("the near disk has room", {"az1": _ROOM}, ""),
        ("it has room since the reads are spread", {"az1": {"is_saturated": False}}, "abcdef"),
        ("all nodes share one disk", {"az2": {"device": "az1"}, "az3": {"device": "az1"}}, ""),
        ("a degraded disk", {"az1": {"requests_per_s": 50}}, "cdef"),
        ("an idle disk", {"az2": {"requests_per_s": 5, **_ROOM}}, "abcdef"),
        ("the near nodes are lost", {"silent": "ab"}, "cdef"),
        ("no node reports", {"silent": "abcdef"}, ""),
        ("forced to stay", {"zones": ReadZones.OWN}, "ab"),
        ("forced to spread", {"zones": ReadZones.ALL, "az1": _ROOM}, "abcdef"),
    ],
)
def test_the_nodes_that_are_homes(why, given, nodes):
    assert set(_homes(**given)) == set(nodes), why


def test_instances_in_all_zones_choose_the_same_homes():
    assert _homes("az1") == _homes("az2") == _homes("az3")


def test_a_change_of_one_disk_moves_only_its_stripes():
    for changed in _homes(silent="ab"), _homes(az1={"weight": 0.5}):
        assert {before for before, after in zip(_homes(), changed, strict=True) if before != after} == {
            "a",
            "b",
        }


def test_shares_follow_the_weights():
    counts = Counter(ZONES[node] for node in _homes(az1={"weight": 0.25}, az2={"weight": 0.75}))
    shares = [counts[zone] / counts.total() for zone in ("az1", "az2", "az3")]
    assert shares == pytest.approx([1 / 8, 3 / 8, 4 / 8], abs=0.06)


def test_at_most_one_read_in_fifty_is_hedged():
    budget, hedges = HedgeBudget(), 0
    for _ in range(100_000):
        budget.on_reads(1)
        if not budget.is_spent:
            budget.on_hedge()
            hedges += 1
    assert 2000 <= hedges <= 2040


@pytest.mark.parametrize(("saturated", "rate"), [("ab", 0), ("abcd", 500)])
def test_commits_are_grouped_only_if_no_quorum_avoids_the_saturated_disks(saturated, rate):
    async def scenario(world):
        volume = await world.open("w")
        for name, disk in world.disks.items():
            disk.load = DiskUse(
                DiskState.SATURATED if name in saturated else DiskState.CLEAR, 500, 0.02, ZONES[name]
            )
        volume._chooser.disks.refresh(_MEMBERS)
        await asyncio.sleep(1)
        assert volume.status.saturated_requests_per_s == rate
        await asyncio.sleep(20)
        assert volume.status.saturated_requests_per_s == 0, "nothing is read"
        await volume.close()

    in_world(scenario)


def test_reads_leave_a_saturated_zone_and_return():
    async def scenario(world):
        volume = await world.open("w", cache_bytes=0)
        pages = iter(range(1, STRIPE_PAGES))

        async def zones_that_serve():
            for _ in range(3):
                await asyncio.sleep(5)
                before = {name: node.host.pages_read for name, node in world.nodes.items()}
                for page in range(next(pages), 4 * STRIPE_PAGES, STRIPE_PAGES):
                    await volume.read([page])
            return {ZONES[name] for name, node in world.nodes.items() if node.host.pages_read > before[name]}

        def set_load(state):
            for name, disk in world.disks.items():
                disk.load = DiskUse(state if name in "ab" else DiskState.CLEAR, 500, 0.02, ZONES[name])

        set_load(DiskState.SATURATED)
        volume._chooser.on_fast_reads(["a"], [0.02], [1])
        assert len(await zones_that_serve()) > 1
        set_load(DiskState.RELIEVED)
        assert len(await zones_that_serve()) > 1
        set_load(DiskState.CLEAR)
        assert await zones_that_serve() == {"az1"}
        await volume.close()

    in_world(scenario)
