"""The control plane's work depends on the groups that have changed, and not on their total."""

import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import fields, replace

import pytest

from clients.control import CONTROL
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.metadata.metadata import Metadata
from control_plane.metadata.sqlite_store import SqliteStore
from control_plane.probes.health import RepairTimeouts
from control_plane.probes.reports import AgedReport
from control_plane.state import rules
from control_plane.state.models.core import Group, Node, Reason, SlotHolder
from control_plane.state.models.node_reports import NodeReport, SegmentReport, with_changes
from control_plane.state.state import State, VolumeRecord
from control_plane.state.volumes.irregular_groups import irregular_on
from control_plane.status.cluster_status import LAST_GROUPS, StatusSources, describe
from control_plane.volumes.layouts import volume_message
from control_plane.volumes.repair_controller import RepairController, in_turn
from control_plane.volumes.repair_rules import plan_membership
from control_plane.volumes.repair_steps import Begin, RepairInputs
from proto.control_pb2 import StatusReply, StatusRequest
from sixfold.display.status import print_status
from tests.simulation.sim_clock import SimClock
from tests.unit.volume_client.volume_world import VOLUME, World, in_world
from volume.ids import SegmentId
from volume.segment_state import SegmentState
from volume.typed_json import as_json, typed

GROUPS = 300
NODES = [Node(f"s{n}", f"az{n // 2 % 3}", f"s{n}:1") for n in range(7)]
SIX = tuple(SlotHolder(slot, f"s{slot}", created=True) for slot in range(6))


def placed() -> State:
    state = rules.create_volume(rules.put_nodes(State(), NODES, ()), "main", 1 << 20)
    return rules.change_volume(state, VOLUME, groups=tuple(Group(id, 1, SIX) for id in range(GROUPS)))


def segment(group: int, slot: int = 0, state: SegmentState = SegmentState.OK) -> SegmentReport:
    return SegmentReport(VOLUME, SegmentId(group, slot), 5, 5, 1, 1, 1, state, 0, 0, 0, 10)


def healthy_reports() -> dict[str, NodeReport]:
    return {it.node: NodeReport.of((segment(id, it.slot) for id in range(GROUPS)), 1) for it in SIX}


def changed(report: NodeReport, *segments: SegmentReport, dropped=()) -> NodeReport:
    return replace(report, volumes=with_changes(report.volumes, segments, [(VOLUME, id) for id in dropped]))


def status(reports, *, silent=()):
    aged = {node: AgedReport(report, 99.0 if node in silent else 0.0) for node, report in reports.items()}
    return describe(StatusSources("main", placed().volumes(), NODES, [], [], aged))


@contextmanager
def traced_lines() -> Iterator[list[None]]:
    """Yield a list that gets an element for each line that the control plane executes."""
    lines, before = [], sys.gettrace()

    def trace(frame, event, argument):
        if frame.f_globals.get("__name__", "").startswith("control_plane."):
            lines.append(None)
            return trace

    sys.settrace(trace)
    try:
        yield lines
    finally:
        sys.settrace(before)


def test_idle_work_does_not_grow_with_the_groups() -> None:
    async def scenario(world: World) -> None:
        await world.metadata.change(rules.set_draining, "g", True)
        poller, (control, _) = world.node_poller, world.control_of("r")
        repairs = RepairController(
            world.metadata, world.rpc_clients, poller, SimClock(), RepairTimeouts(), world.volumes.is_creating
        )

        async def lines_with(groups: int) -> int:
            for group in range(groups):
                await world.volumes.add_group("main", group, 0)
            for _ in range(3):
                with traced_lines() as lines:
                    await poller.poll(1.0)
                    await poller.node_health()
                    await world.volumes.create_missing()
                    await repairs.reconcile()
                    await world.volumes.windows.reconcile()
                    assert await world.volumes.are_settled()
                    await control.look()
            return len(lines)

        assert await lines_with(2) == await lines_with(20)

    in_world(scenario)


def test_a_layout_is_sent_again_only_after_a_change() -> None:
    async def scenario(world: World) -> None:
        await world.volumes.add_group("main", 1, 0)
        control, _ = world.control_of("r")
        first = await control.look()
        assert (await control.look()).groups is first.groups
        await world.begin(4, "g")
        second = await control.look()
        assert second.groups[0].of("g").filling
        assert (second.groups[0].epoch, second.groups[1]) == (2, first.groups[1])

    in_world(scenario)


def test_a_layout_takes_little_space() -> None:
    state = placed()
    message = volume_message(state, state.volume("main"), b"")
    assert GROUPS < message.ByteSize() < 2 * GROUPS
    assert not volume_message(state, state.volume("main"), message.layout_version).layout


def test_every_kind_of_irregular_segment_is_found_until_it_recovers() -> None:
    volume, before = placed().volume("main"), healthy_reports()["s0"]
    assert not irregular_on(volume, "s0", before)
    failed, stale = segment(3, state=SegmentState.FAILED), replace(segment(4), membership_epoch=0)
    after = changed(before, failed, stale, replace(segment(6), scl=9), segment(GROUPS), dropped=[5])
    assert irregular_on(volume, "s0", after) == [3, 4, 5]
    assert not irregular_on(volume, "s0", changed(after, *map(segment, (3, 4, 5))))
    assert irregular_on(volume, "s6", NodeReport.of([segment(1), failed], 1)) == [1, 3]
    assert after.volume(VOLUME).sizes == before.volume(VOLUME).sizes


@pytest.mark.parametrize(("lost", "repairs"), [("s0", 64), ("s2", 0)])
def test_the_repair_of_a_node_is_planned_in_portions(lost: str, repairs: int) -> None:
    """Only the zone of s0 has a spare node."""
    reports = {(VOLUME, id, it.node): segment(id, it.slot) for it in SIX for id in range(GROUPS)}
    inputs = RepairInputs(100.0, NODES, {lost: 99.0}, reports, irregular=(), steps_max=64)
    steps = plan_membership(placed().volumes(), inputs, RepairTimeouts())
    assert [(type(it), it.group.id) for it in steps] == [(Begin, id) for id in range(repairs)]
    assert steps == plan_membership(placed().volumes(), replace(inputs, irregular=None), RepairTimeouts())


def test_a_brief_status_has_one_group_of_each_kind() -> None:
    reports = healthy_reports()
    reports["s1"] = changed(reports["s1"], segment(40, 1, SegmentState.FAILED), dropped=range(50, 150))
    brief = status(reports)
    assert {it.group for it in brief.segments} == {0, 40, 50, *range(GROUPS - LAST_GROUPS, GROUPS)}
    assert brief.degraded_groups == 101


def test_a_full_status_has_every_segment(monkeypatch) -> None:
    monkeypatch.setattr("control_plane.rpc._GROUPS_AT_ONCE", 5)
    monkeypatch.setattr("control_plane.probes.node_status._SEGMENTS_AT_ONCE", 5)

    async def scenario(world: World) -> None:
        await world.metadata.change(rules.set_draining, "g", True)
        for group in range(12):
            await world.volumes.add_group("main", group, 0)
        _, host = world.control_of("r")
        brief, full = [
            await CONTROL.ask(host, "control:1", StatusRequest(brief=it), StatusReply) for it in (True, False)
        ]
        assert len(brief.status.segments) == 6 * (1 + LAST_GROUPS)
        listed = [(it.group, it.state) for it in full.status.segments]
        assert listed == [(group, "ok") for group in range(12) for _ in SIX]

    in_world(scenario)


async def test_a_large_record_is_read_again(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("control_plane.metadata.metadata._THREAD_BYTES", 10_000)
    metadata = Metadata(store := SqliteStore(tmp_path / "metadata.db"))
    assert await metadata.change(lambda _: placed()) == await Metadata(store).state()
    await metadata.close()


def test_the_status_fits_on_a_screen_when_all_groups_are_lost(capsys) -> None:
    reports = healthy_reports()
    reports["s5"] = changed(reports["s5"], dropped=[77])
    found = status(reports, silent=("s0", "s1", "s2", "s3"))
    found.engine = "postgres"
    print_status(found)
    shown = capsys.readouterr().out
    assert shown.count("\n") < 60
    assert f"In all, {GROUPS} groups have no read quorum" in shown
    assert f"1 of 6 copies of pg77 are available ({GROUPS} groups lack copies)" in shown
    assert shown.count("pg77") == 2, "the table has the worst group"


def test_all_fields_of_the_groups_are_stored() -> None:
    state = rules.begin_change(placed(), "main", 7, 1, 0, "s6", Reason.MOVE)
    groups = state.volume("main").groups
    last = Group(GROUPS, 3, SIX, loss_accepted=True, inherited_end=0)
    assert all(getattr(last, it.name) != it.default for it in fields(Group))
    state = rules.change_volume(state, VOLUME, groups=(*groups, last), writer='"groups":[]')
    stored = encode_changes(State(), state)
    assert decode(stored) == state
    assert typed(VolumeRecord, json.loads(stored["volume/1"])) == state.records[VOLUME], (
        "as older releases read it"
    )
    assert decode(stored | {"volume/1": as_json(state.records[VOLUME])}) == state


def test_every_irregular_segment_gets_its_turn() -> None:
    irregular = list(range(0, 5000, 3))
    turns = [in_turn(irregular, 5000, 60.0 * minute) for minute in range(10)]
    assert {len(each) for each in turns} == {512}
    assert set().union(*turns) == set(irregular)
