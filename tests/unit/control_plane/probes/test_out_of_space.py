"""A node that was out of space gets no placements for a while, or until it has space again."""

from control_plane.probes.out_of_space import REFUSED_S, NodesOutOfSpace
from control_plane.state.models.core import NodeId
from control_plane.state.models.node_reports import NodeReport, SegmentReport
from volume.ids import Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.segment_state import SegmentState

_NODE = NodeId("s2")


def _report(free_bytes: int, state: SegmentState = SegmentState.OK) -> NodeReport:
    segment = SegmentReport(
        volume=VolumeId(1),
        id=SegmentId(GroupId(0), 1),
        scl=Lsn(5),
        known_vdl=Lsn(5),
        promised_epoch=Epoch(1),
        timeline_epoch=Epoch(1),
        membership_epoch=Epoch(1),
        state=state,
        hot_bytes=0,
        delta_layers=0,
        image_layers=0,
        layer_bytes=0,
    )
    return NodeReport.of((segment,), free_bytes)


def test_a_node_that_failed_to_create_a_segment_is_avoided_until_it_creates_one() -> None:
    refusals = NodesOutOfSpace()
    refusals.note(_NODE, 10.0)
    refusals.note_report(_NODE, _report(1000), 11.0)
    assert refusals.current(9.9 + REFUSED_S) == {_NODE}
    assert refusals.current(10.0 + REFUSED_S) == set()
    refusals.forget(_NODE)
    assert refusals.current(12.0) == set()


def test_a_node_that_has_space_again_is_used_again() -> None:
    for refused in (True, False):
        refusals = NodesOutOfSpace()
        if refused:
            refusals.note(_NODE, 10.0)
            refusals.note_report(_NODE, _report(1000), 10.5)
        else:
            refusals.note_report(_NODE, _report(1000, SegmentState.LACKS_ROOM), 10.5)
        for free_bytes in (900, 1800, 1000):
            refusals.note_report(_NODE, _report(free_bytes), 11.0)
            assert refusals.current(11.0) == {_NODE}
        refusals.note_report(_NODE, _report(1801), 12.0)
        assert refusals.current(12.0) == set()


def test_too_little_new_space_does_not_count() -> None:
    refusals = NodesOutOfSpace()
    for free_bytes in (10, 1000, 100_000):
        refusals.note_report(_NODE, _report(free_bytes, SegmentState.LACKS_ROOM), 10.0)
    assert refusals.current(10.0) == {_NODE}
