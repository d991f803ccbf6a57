from control_plane.state.models.core import Group, NodeId, PlacedVolume, Reason, SlotHolder
from control_plane.volumes.segment_rules import plan_segments
from volume.ids import Epoch, GroupId, VolumeId


def _asked(members: list[SlotHolder]) -> list[tuple[int, str]]:
    group = Group(GroupId(0), Epoch(1), tuple(members))
    volume = PlacedVolume(VolumeId(1), "main", 1 << 20, Epoch(1), "w1", (group,))
    answering = {NodeId("s0"), NodeId("s3"), NodeId("s5"), NodeId("s6")}
    return [(wanted.member.slot, wanted.member.node) for wanted in plan_segments([volume], answering)]


def test_segments_are_requested_until_confirmed_and_only_from_reachable_nodes() -> None:
    members = [SlotHolder(slot, NodeId(f"s{slot}"), created=slot < 3) for slot in range(6)]
    assert _asked(members) == [(3, "s3"), (5, "s5")]


def test_once_four_are_created_only_replacements_are_requested() -> None:
    members = [SlotHolder(slot, NodeId(f"s{slot}"), created=slot < 4) for slot in range(6)]
    filling = SlotHolder(4, NodeId("s6"), reason=Reason.REPAIR)
    assert _asked([*members, filling]) == [(4, "s6")]
