from typing import Any

import pytest

from cluster.processes import DesiredState, ProcessStatus
from control_plane.probes.health import (
    SUSPECT_AFTER_S,
    Health,
    NodeHealth,
    NodeObservations,
    node_health,
    node_observations,
    process_detail,
    process_state,
)
from control_plane.state.models.core import Group, InstanceReport, Node, NodeId, PlacedVolume, SlotHolder
from control_plane.state.models.node_reports import NodeReport, SegmentReport
from proto.instance_pb2 import NodeSeen
from volume.ids import Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.segment_state import SegmentState

RUNNING, PAUSED, KILLED = DesiredState.RUNNING, DesiredState.PAUSED, DesiredState.KILLED
OLD, LONG = 1000.0, SUSPECT_AFTER_S + 1


@pytest.mark.parametrize(
    ("why", "wanted", "pid", "paused", "age_s", "crashes", "answered_ago_s", "expected"),
    [
        ("answers",                          RUNNING, 7,    False, OLD, 0, 0.1,  "running"),
        ("alive, has not answered yet",      RUNNING, 7,    False, 1.0, 0, None, "starting"),
        ("its predecessor answered",         RUNNING, 7,    False, 0.5, 1, 0.9,  "starting"),
        ("never answers",                    RUNNING, 7,    False, OLD, 0, None, "unresponsive"),
        ("stopped answering",                RUNNING, 7,    False, OLD, 0, LONG, "unresponsive"),
        ("stopped by a signal",              PAUSED,  7,    True,  OLD, 0, 0.1,  "paused"),
        ("dead as wanted",                   KILLED,  None, False, 0.0, 0, 0.1,  "killed"),
        ("was paused, then killed",          PAUSED,  None, False, 0.0, 0, 0.1,  "killed"),
        ("ended on its own",                 RUNNING, None, False, 0.0, 1, 0.1,  "crashed"),
        ("not started yet",                  RUNNING, None, False, 0.0, 0, None, "starting"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_state_of_a_process(
    why: str,
    wanted: DesiredState,
    pid: int | None,
    paused: bool,
    age_s: float,
    crashes: int,
    answered_ago_s: float | None,
    expected: str,
) -> None:
    facts = ProcessStatus("s1", "storage", "az1", "", wanted, pid, paused, age_s, crashes)
    assert process_state(facts, answered_ago_s) == expected


def test_a_crashed_process_shows_its_exit_and_its_next_restart() -> None:
    facts = ProcessStatus(
        "s1", "storage", "az1", "", RUNNING, crashes=2, restart_in_s=0.42, last_exit="exited with status 1"
    )
    assert process_detail(facts, "ok") == "exited with status 1, restarting in 0.4 s"


# Storage nodes

_IO = "hot log: [Errno 5] Input/output error"


def _facts(silent_s: float = 0.1, answered: bool = True, **more: Any) -> NodeObservations:
    return NodeObservations(silent_s, answered, **more)


@pytest.mark.parametrize(
    ("why", "facts", "expected", "told"),
    [
        ("all is well",                   _facts(),                                      Health.OK,          ""),
        ("asked a moment ago",            _facts(0.1, answered=False),                   Health.UNKNOWN,     ""),
        ("never answered",                _facts(LONG, answered=False),                  Health.UNREACHABLE, "no response for 4 s"),
        ("stopped answering",             _facts(LONG),                                  Health.UNREACHABLE, "no response for 4 s"),
        ("silent for too long",           _facts(30.0),                                  Health.GONE,        "no response for 30 s"),
        ("gone while it was drained",     _facts(31.0, draining=True, segments=1),       Health.GONE,        "no response for 31 s"),
        ("its disk fails",                _facts(disk_failure=_IO),                       Health.FAILED_DISK, "hot log: [Errno 5] Input/output error"),
        ("a disk that fails is told first", _facts(disk_failure=_IO, draining=True),      Health.FAILED_DISK, "hot log: [Errno 5] Input/output error"),
        ("its disk forgets",              _facts(lost_log=True),                         Health.FAILED_DISK, "its disk loses synced data: acknowledged log is missing"),
        ("on its way out",                _facts(draining=True, segments=2),             Health.DRAINING,    "2 segments left"),
        ("out",                           _facts(draining=True),                         Health.DRAINED,     ""),
        ("its syncs take long",           _facts(sync_us=60_000),                        Health.SLOW,        "syncs take 60 ms, elsewhere 4"),
        ("long, as a busy machine's do",  _facts(sync_us=19_000),                        Health.OK,          ""),
        ("the writer waits for it",       _facts(sync_us=4_000, read_us=90_000),         Health.SLOW,        "reads take 90 ms, elsewhere 2"),
        ("nobody knows how long",         _facts(sync_us=0, read_us=0),                  Health.OK,          ""),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_health_of_a_node_among_five_healthy_ones(
    why: str, facts: NodeObservations, expected: Health, told: str
) -> None:
    others = {NodeId(f"s{number}"): _facts(sync_us=4_000, read_us=2_000) for number in range(2, 7)}
    found = node_health({NodeId("s1"): facts, **others}, gone_after_s=30.0)
    assert found[NodeId("s1")] == NodeHealth(expected, told)
    assert {each.health for node, each in found.items() if node != "s1"} == {Health.OK}


def test_no_node_is_slow_if_all_are_equally_slow() -> None:
    facts = {NodeId(f"s{number}"): _facts(sync_us=100_000 + number) for number in range(6)}
    assert {each.health for each in node_health(facts, 30.0).values()} == {Health.OK}


def test_unreachable_nodes_are_not_the_baseline_for_the_others() -> None:
    silent = {NodeId(f"s{number}"): _facts(LONG, sync_us=1_000) for number in range(2, 7)}
    assert (
        node_health({NodeId("s1"): _facts(sync_us=90_000), **silent}, 30.0)[NodeId("s1")].health is Health.OK
    )


def test_node_state_comes_from_reports_metadata_and_the_writer() -> None:
    nodes = [Node(NodeId("s1"), "az1", "h:1", draining=True), Node(NodeId("s2"), "az1", "h:2")]
    group = Group(
        GroupId(0), Epoch(1), (SlotHolder(0, NodeId("s1"), True), SlotHolder(1, NodeId("s9"), True))
    )
    volume = PlacedVolume(VolumeId(1), "main", 1 << 20, Epoch(1), "w1", (group, group))
    damaged, failed = (
        SegmentReport(
            VolumeId(1),
            SegmentId(GroupId(group), 0),
            Lsn(1),
            Lsn(1),
            Epoch(1),
            Epoch(1),
            Epoch(1),
            state,
            0,
            0,
            0,
            0,
            failure=why,
        )
        for group, state, why in (
            (0, SegmentState.FAILED, "layers damaged, which peers mend"),
            (1, SegmentState.DISK_FAILED, _IO),
        )
    )
    writer = InstanceReport(node=[NodeSeen(node="s1", read_us=700)])
    reports = {NodeId("s1"): NodeReport.of((damaged, failed), 1, 400)}
    assert node_observations(nodes, [volume], reports, {NodeId("s1"): 0.5, NodeId("s2"): 9.0}, [writer]) == {
        "s1": NodeObservations(0.5, True, True, 2, _IO, 400, 700),
        "s2": NodeObservations(9.0, False),
    }
