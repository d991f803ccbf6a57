"""Where a volume's retention window starts, according to the control plane's samples."""

from dataclasses import replace

import pytest

from control_plane.state.models.core import Group, NodeId, Origin, PlacedVolume, SlotHolder
from control_plane.state.models.node_reports import NodeReport, SegmentReport
from control_plane.state.volumes.retention import (
    NO_HISTORY,
    VdlSample,
    forkable_from,
    is_due,
    is_truncated,
    time_of,
    window_from,
)
from volume.ids import Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.timeline import Timeline

GROUP = GroupId(0)
SIX = tuple(SlotHolder(slot, NodeId(f"s{slot + 1}"), created=True) for slot in range(6))
MAIN = PlacedVolume(VolumeId(1), "main", 1 << 20, Epoch(1), "w", (Group(GROUP, Epoch(1), SIX),), window_s=100)
MOMENTS = [VdlSample(time_s, Lsn(lsn)) for time_s, lsn in ((1000, 10), (1050, 20), (1100, 30), (1150, 40))]


def _fork(lsn: int, made: int) -> PlacedVolume:
    members = tuple(replace(member, created=member.slot < made) for member in SIX)
    origin = Origin(MAIN.id, Lsn(lsn), Epoch(1), Timeline(Epoch(2)))
    return replace(MAIN, id=VolumeId(lsn), groups=(Group(GROUP, Epoch(1), members),), origin=origin)


@pytest.mark.parametrize(
    ("why", "window_s", "now_s", "forks", "begins"),
    [
        ("nothing is old enough", 100, 1099, [], 0),
        ("the newest that is old enough", 100, 1160, [], 20),
        ("all are", 100, 9999, [], 40),
        ("it keeps no history", 0, 1160, [], NO_HISTORY),
        ("a fork from before is being made", 100, 9999, [_fork(25, made=3)], 25),
        ("also of one that keeps no history", 0, 9999, [_fork(25, made=3)], 25),
        ("the fork is made", 100, 9999, [_fork(25, made=4)], 40),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_where_a_window_begins(
    why: str, window_s: int, now_s: float, forks: list[PlacedVolume], begins: int
) -> None:
    assert window_from(replace(MAIN, window_s=window_s), MOMENTS, now_s, forks) == begins


@pytest.mark.parametrize(
    ("why", "moments", "window_s", "now_s", "vdl", "due"),
    [
        ("the first", [], 4800, 0.0, 1, True),
        ("too soon", MOMENTS, 4800, 1159.0, 50, False),
        ("after a part of the history", MOMENTS, 4800, 1161.0, 50, True),
        ("after a part of the window", MOMENTS, 96, 1152.0, 50, True),
        ("after a minute of a long history", [VdlSample(-1e6, Lsn(1)), *MOMENTS], 10**7, 1210.0, 50, True),
        ("nobody has written", MOMENTS, 4800, 9999.0, 40, False),
        ("a short window", MOMENTS, 1, 1150.5, 50, False),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_when_the_vdl_is_sampled(
    why: str, moments: list[VdlSample], window_s: int, now_s: float, vdl: int, due: bool
) -> None:
    assert is_due(moments, window_s, now_s, Lsn(vdl)) == due


@pytest.mark.parametrize(
    ("why", "volume", "begins", "readable_from", "short"),
    [
        ("all of the window is there", MAIN, 20, 20, False),
        ("disks had no room for a part of it", MAIN, 20, 30, True),
        ("a fork has no history from before it", _fork(30, made=6), 0, 30, False),
        ("too few nodes have answered", MAIN, 20, NO_HISTORY, False),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_whether_a_window_is_cut_short(
    why: str, volume: PlacedVolume, begins: int, readable_from: int, short: bool
) -> None:
    assert is_truncated(volume, Lsn(begins), Lsn(readable_from)) == short


def test_how_far_back_a_volume_can_be_forked() -> None:
    def report(slot: int, retained_from: int) -> SegmentReport:
        lsns = Lsn(50), Lsn(50), Epoch(1), Epoch(1), Epoch(1)
        id = SegmentId(GROUP, slot)
        return SegmentReport(MAIN.id, id, *lsns, "ok", 0, 0, 0, 0, retained_from=Lsn(retained_from))

    lsns = (0, 25, 0, 15, 35, 0)
    reports = {it.node: NodeReport.of([report(it.slot, lsns[it.slot])], 0) for it in SIX}
    assert forkable_from(MAIN, reports) == 15, "four of six go back so far"
    assert time_of(Lsn(15), MOMENTS) == 1050
    assert forkable_from(MAIN, dict(list(reports.items())[:3])) == NO_HISTORY
    assert forkable_from(replace(MAIN, groups=()), {}) == NO_HISTORY
    assert time_of(NO_HISTORY, MOMENTS) is None
