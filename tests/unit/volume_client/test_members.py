"""A writer during membership changes of its groups."""

import asyncio
import random

import pytest

from control_plane.state import rules
from control_plane.state.models.core import Node, NodeId, Reason
from proto import control_pb2, storage_pb2
from runtime.rpc.transport import Handlers
from tests.simulation.process import Process
from tests.simulation.sim_clock import SimClock
from tests.simulation.sim_transport import Network
from tests.simulation.virtual_loop import run
from tests.unit.volume.quorum_model import quorum_set as members_of
from tests.unit.volume_client.volume_world import (
    CONTROL,
    GROUP,
    VOLUME,
    ZONES,
    World,
    clients,
    commit,
    holds,
    in_world,
    members,
    scl,
    soon,
)
from volume.errors import (
    InvalidRequest,
    QuorumLost,
    StaleMembership,
    VolumeError,
)
from volume.ids import GroupId, PageNumber
from volume.page import ZERO_PAGE
from volume_client import opening
from volume_client.control_client import VolumeControl, VolumeLayout
from volume_client.opening import open_volume
from volume_client.quorum_round import QuorumRound

_GOSSIP_S = 30.0
"""How long a replacement may take to catch up: an idle node gossips rarely."""


def test_a_writer_that_learns_of_a_replacement_writes_to_both() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        world.cut("w", "control")  # it learns of the change from storage
        await world.begin(5, "g")
        await world.tell("a", "b", "c")
        await soon(lambda: members(volume).epoch == 2)
        assert sorted(clients(volume)) == list("abcdefg")
        await world.commit(volume)
        await soon(
            lambda: world.nodes["g"].host.segment(VOLUME, GROUP).chain.durable_scl == volume.vdl, _GOSSIP_S
        )
        world.cut("w", "a", "b")
        await world.commit(volume)
        world.cut("w", "g")
        await world.hangs(volume)
        world.network.heal()
        await soon(lambda: volume.vdl == volume.last_lsn)
        await volume.close()

    in_world(scenario)


def test_four_others_do_without_the_slot_that_changes() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        world.cut("w", "f", "g")
        await world.begin(5, "g")
        await world.tell("a", "b", "c", "d", "e")
        await soon(lambda: members(volume).epoch == 2)
        await world.commit(volume)
        await volume.close()

    in_world(scenario)


def test_a_former_member_gets_no_log() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.begin(5, "g")
        await world.tell()
        await world.commit(volume)
        await world.end(5)
        await world.tell()
        await soon(lambda: members(volume).epoch == 3)
        assert sorted(clients(volume)) == list("abcdeg")
        world.cut("w", "a", "b")
        await world.commit(volume)
        assert world.nodes["f"].host.segment(VOLUME, GROUP).chain.scl < volume.vdl
        await volume.close()

    in_world(scenario)


def test_a_change_that_is_taken_back_leaves_the_old_member() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.begin(5, "g")
        await world.tell()
        await world.commit(volume)
        await world.end(5, keep_new=False)
        await world.tell()
        await soon(lambda: members(volume).epoch == 3)
        assert sorted(clients(volume)) == list("abcdef")
        world.cut("w", "a", "b")
        await world.commit(volume)
        await volume.close()

    in_world(scenario)


def test_a_node_that_has_moved_is_found_again() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        for name in "abc":
            await world.nodes[name].stop()
            world.network.kill(name)
            world.disks[name] = world.disks[name].durable_copy()
            await world.start_node(name, ZONES[name], host=f"{name}new")
        moved = {name: f"{name}new:1" if name in "abc" else f"{name}:1" for name in ZONES}
        await world.metadata.change(
            rules.put_nodes, [Node(NodeId(name), ZONES[name], address) for name, address in moved.items()], []
        )
        await world.tell()
        await soon(lambda: members(volume).epoch > 1)
        await soon(lambda: all(clients(volume)[name].connected for name in "abc"))
        world.cut("w", "d", "e")
        await world.commit(volume)
        assert "a" in [node for node, lsn in scl(volume).items() if lsn == volume.vdl]
        world.network.heal()
        await soon(lambda: scl(volume) == dict.fromkeys("abcdef", volume.vdl))
        await volume.close()

    in_world(scenario)


def test_new_members_get_the_unacknowledged_log() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        world.cut("w", "a", "b", "f")
        commit = asyncio.create_task(world.commit(volume))
        await asyncio.sleep(0.5)
        await world.begin(5, "g")
        await world.tell("c", "d", "e", "g")
        await soon(lambda: scl(volume).get("g") == volume.last_lsn, _GOSSIP_S)
        await asyncio.sleep(0.5)
        assert not commit.done(), "C, D and E have it, and of the fourth slot G alone"
        await world.end(5)
        await world.tell("c")
        await asyncio.wait_for(commit, 1)
        await volume.close()

    in_world(scenario)


def test_a_writer_that_missed_a_change_gets_the_scls_of_all_members() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        await world.begin(5, "g")
        await world.end(5)
        await world.tell()
        await soon(lambda: members(volume).epoch == 3)
        await soon(lambda: scl(volume) == dict.fromkeys("abcdeg", volume.vdl))
        await volume.close()

    in_world(scenario)


def test_a_replacement_that_was_given_up_does_not_stand_for_the_next_one_on_its_node() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        await world.begin(5, "g")
        await world.tell()
        await soon(lambda: scl(volume).get("g") == volume.vdl, _GOSSIP_S)
        await world.end(5, keep_new=False)
        epoch = (await world.group()).membership_epoch
        await world.metadata.change(rules.begin_change, "main", GROUP, epoch, 4, NodeId("g"), Reason.REPAIR)
        await world.tell(*"abcdef")
        await soon(lambda: members(volume).epoch == 4)
        world.cut("w", "a", "b", "control")
        await world.hangs(volume)
        assert scl(volume)["g"] == 0
        assert not holds(volume)
        await world.node_poller.poll(1.0)
        await world.volumes.create_missing()
        await world.tell("g")
        await soon(lambda: volume.vdl == volume.last_lsn)
        await soon(lambda: holds(volume))
        await volume.close()

    in_world(scenario)


def test_the_scls_of_an_earlier_membership_are_forgotten() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        before = members(volume)
        await world.begin(5, "g")
        await world.tell()
        await soon(lambda: members(volume).epoch == 2)
        now = members(volume)
        for late in (before, now):
            volume._nodes.on_members(GROUP, late)
        volume._nodes.on_members(GroupId(7), before)
        assert members(volume) == now
        await world.commit(volume)
        await volume.close()

    in_world(scenario)


def test_a_segment_that_is_filled_in_its_own_place_counts_again_when_it_votes() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        await world.nodes["f"].drop_segment(VOLUME, GROUP, 2)
        await world.begin(5, "f")
        await world.tell()
        await soon(lambda: members(volume).epoch == 2)
        world.cut("w", "a", "b")
        await world.hangs(volume)
        await world.end(5)
        await world.tell()
        await soon(lambda: volume.vdl == volume.last_lsn)
        await volume.close()

    in_world(scenario)


def test_a_volume_is_opened_with_a_replacement_that_has_no_vote() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        await volume.close()
        await world.begin(5, "g")
        await world.tell()
        again = await world.open("w2")
        assert again.vdl == volume.vdl
        assert sorted(clients(again)) == list("abcdefg")
        await world.commit(again)
        for name in "ab":
            world.network.kill(name)
            await world.nodes.pop(name).stop()
        third = await world.open("w3")
        assert third.vdl == again.vdl
        world.network.kill("g")
        await world.nodes.pop("g").stop()
        with pytest.raises(QuorumLost):  # F alone does not count as a slot, so three remain
            await world.open("w4")
        for each in (again, third):
            await each.close()

    in_world(scenario)


def test_a_recovery_restarts_if_the_membership_changes_meanwhile() -> None:
    async def scenario(world: World) -> None:
        class OvertakenControl(VolumeControl):
            """A control client whose response is outdated by a membership change."""

            async def open_volume(self) -> VolumeLayout:
                layout = await super().open_volume()
                await world.begin(5, "g")
                await world.tell("a", "b", "c")
                return layout

        host = world.network.host("w", Process("w"))
        with pytest.raises(StaleMembership):
            await open_volume(OvertakenControl(host, CONTROL, "w"), SimClock())
        volume = await world.open("w")
        assert members(volume).epoch == 2
        await world.commit(volume)
        await volume.close()

    in_world(scenario)


def test_pages_are_read_from_the_present_members() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        await world.begin(5, "g")
        await world.tell()
        await world.commit(volume)
        await soon(lambda: scl(volume).get("g") == volume.vdl, _GOSSIP_S)
        await world.end(5)
        await world.tell()
        await soon(lambda: members(volume).epoch == 3)
        world.cut("w", *"abcdef")
        assert volume.get(PageNumber(2)) is None
        assert await volume.read([PageNumber(2)]) == [ZERO_PAGE]
        await volume.close()

    in_world(scenario)


@pytest.mark.parametrize(
    ("why", "words", "answer_after_s", "needed", "counted"),
    [
        ("three slots", "a b c d e f", {"a": 0, "b": 0, "c": 0, "d": 9, "e": 9, "f": 9}, 3, "abc"),
        ("a moment for those that come soon", "a b c d e f", {"a": 0, "b": 0, "c": 0, "d": 0.2}, 3, "abcd"),
        ("F and G are one slot", "a b c d e f+g", {"a": 0, "f": 0, "g": 0, "b": 2, "c": 2}, 3, "abcfg"),
        ("F without G is none", "a b c d e f+g", {"a": 0, "b": 0, "f": 0}, 3, None),
        ("G without F is none", "a b c d e +g", {"a": 0, "b": 0, "g": 0}, 3, None),
        ("two slots", "a b c d e f", {"a": 0, "b": 0}, 3, None),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_a_recovery_waits_for_slots(
    why: str, words: str, answer_after_s: dict[str, float], needed: int, counted: str | None
) -> None:
    async def ask(segments, on_reply) -> None:
        (segment,) = segments
        await asyncio.sleep(answer_after_s.get(segment.member.node, 3600))
        on_reply(segment, segment.member.node)

    async def main() -> None:
        asked = QuorumRound({GROUP: members_of(words)}, ask, needed).run(6.0, 0.3)
        if counted is None:
            with pytest.raises(QuorumLost, match="2 of 6 segments of pg0 were ready in time, 3 are needed"):
                await asked
        else:
            found = await asked
            assert found == {GROUP: {node: node for node in counted}}

    run(main())


def test_a_node_that_hangs_while_it_is_behind_does_not_hold_up_a_recovery(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(opening, "_COMPLETION_POLL_S", 0.5)

    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        for behind in "def":
            world.cut("w", behind)
            for peer in "abcdef":
                world.cut(behind, peer)
        commit(volume)
        await soon(lambda: [scl(volume)[name] for name in "abc"] == [volume.last_lsn] * 3)
        began_s = SimClock().monotonic()
        opened = asyncio.create_task(world.open("w2", alone=False))
        timeline = world.nodes["d"].host.segment(VOLUME, GROUP).chain.timeline
        await soon(lambda: world.nodes["d"].host.segment(VOLUME, GROUP).chain.timeline != timeline)
        await asyncio.sleep(0.2)
        world.network.heal("e")
        world.network.heal("f")
        world.cut("w2", "d")  # it has reported that it is behind
        assert (await opened).vdl == volume.last_lsn
        assert SimClock().monotonic() - began_s < 3
        await volume.close()
        await (await opened).close()

    in_world(scenario)


def test_growth_waits_for_the_control_plane_and_is_done_once() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        world.cut("w", "control")
        size = volume.size_pages
        first = asyncio.create_task(volume.grow(size + 1))
        await asyncio.sleep(1)
        first.cancel()
        others = [asyncio.create_task(volume.grow(size + pages)) for pages in (1, 2)]
        await asyncio.sleep(60)
        assert "grow to" in volume.status.waits_for
        world.network.heal()
        await asyncio.gather(*others)
        assert volume.size_pages == 2 * size
        assert not volume.status.waits_for
        await volume.close()

    in_world(scenario)


def test_a_node_that_joins_while_it_leaves_a_group_does_not_end_the_writer() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await volume.grow(volume.size_pages + 1)
        await world.commit(volume)
        assert list(clients(volume)["e"].groups) == [0, 1]
        world.network.kill("e")
        await world.nodes.pop("e").stop()
        await world.begin(4, "g")
        await world.tell(*"abcdfg")
        await soon(lambda: scl(volume).get("g") == volume.vdl, _GOSSIP_S)
        # E is back, but cannot reach its peers or the control plane yet.
        for other in (*"abcdfg", "control"):
            world.cut("e", other)
        world.disks["e"] = world.disks["e"].durable_copy()
        await world.start_node("e", "az3")
        usual, world.network.faults.latency_s = world.network.faults.latency_s, (1.5, 1.5)
        await asyncio.sleep(1.2)  # the writer is asking it
        world.network.faults.latency_s = usual
        await world.end(4)
        await world.tell("a")
        await soon(lambda: members(volume).epoch == 3, 0.2)
        assert not clients(volume)["e"].connected
        await soon(lambda: clients(volume)["e"].connected)
        await world.commit(volume)
        await asyncio.sleep(0.5)
        assert not volume.fenced.done(), volume.fenced
        await volume.close()

    in_world(scenario)


def test_answers_of_a_dropped_segment_do_not_count_for_its_successor() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        await world.commit(volume)
        await world.begin(5, "g")
        await world.tell()
        await soon(lambda: scl(volume).get("g") == volume.vdl, _GOSSIP_S)
        for other in (*"abcdef", "control"):
            world.cut("g", other)  # it receives no more membership changes
        world.cut("w", *"bdef")
        lsn = commit(volume)
        await soon(lambda: scl(volume)["g"] == lsn)
        usual, world.network.faults.latency_s = world.network.faults.latency_s, (1.0, 1.0)
        clients(volume)["g"].rejoin()  # as after any break of its stream
        await asyncio.sleep(0.01)
        world.network.faults.latency_s = usual
        await world.end(5, keep_new=False)
        epoch = (await world.group()).membership_epoch
        await world.metadata.change(rules.begin_change, "main", GROUP, epoch, 4, NodeId("g"), Reason.REPAIR)
        await world.tell("a")
        await soon(lambda: members(volume).epoch == 4, 0.5)
        assert scl(volume)["g"] == 0
        for other in "de":
            world.network.heal(other)
            world.cut("g", other)
        await soon(lambda: {scl(volume)[name] for name in "acde"} == {lsn}, 10.0)
        assert volume.vdl < lsn, "of the slot of E and G only E has it: G's new segment has not been made yet"
        await volume.close()

    in_world(scenario)


@pytest.mark.parametrize("slots", [range(5), [0, 1, 2, 3, 4, 4], range(7)])
def test_an_invalid_membership_is_refused(slots: list[int]) -> None:
    told = [
        storage_pb2.Member(slot=slot, node=f"n{i}", address="n:1", az="az1") for i, slot in enumerate(slots)
    ]
    group = control_pb2.Group(membership_epoch=1, member=told)
    layout = control_pb2.Layout(membership=[group.SerializeToString()], membership_of=[0]).SerializeToString()
    volume = control_pb2.Volume(
        volume=1, name="main", segment_size=1 << 24, layout_version=b"1", layout=layout
    )

    async def open_volume_(_: bytes) -> bytes:
        return volume.SerializeToString()

    async def main() -> None:
        network = Network(random.Random(1))
        control = network.host("control", Process("control"))
        await control.serve(CONTROL, Handlers({"/sixfold.control.Control/OpenVolume": open_volume_}))
        client = VolumeControl(network.host("w", Process("w")), CONTROL, "w")
        with pytest.raises(InvalidRequest, match="read the members of a group"):
            await client.open_volume()

    run(main())


def test_an_invalid_membership_from_a_node_is_ignored() -> None:
    async def scenario(world: World) -> None:
        volume = await world.open("w")
        client = clients(volume)["a"]
        before = members(volume)
        with pytest.raises(VolumeError, match="read members of pg0 from a"):
            client._on_newer(storage_pb2.Membership(volume=1, group=0, epoch=9))
        assert members(volume) == before
        await volume.close()

    in_world(scenario)
