"""Which segments are replaced, where and when. Each scenario gives a group's members, the reports, and the
expected steps.

A group uses the notation of the quorum_set tests: in `a b c d e f+g`, G is filling beside F, and `f>g` is a
move. A to F are in three zones, two in each. A scenario gives the zones of G and the other nodes.
"""

from dataclasses import dataclass, field, replace
from typing import Final

import pytest

from control_plane.probes.health import RepairTimeouts
from control_plane.probes.reports import MembershipAck
from control_plane.state.models.core import Group, Node, NodeId, PlacedVolume, Reason, SlotHolder
from control_plane.state.models.node_reports import SegmentReport
from control_plane.volumes.placement_rules import replacement_for
from control_plane.volumes.repair_rules import MOVES_AT_ONCE, plan_membership
from control_plane.volumes.repair_steps import (
    Begin,
    Drop,
    EndLoss,
    Fence,
    Finish,
    Key,
    RepairInputs,
    Revert,
    Step,
    Tell,
    fence_of,
)
from volume.ids import Epoch, GroupId, Lsn, SegmentId, VolumeId
from volume.limits import LEASE_S
from volume.segment_state import SegmentState

_NOW_S: Final = 1000.0
_VOLUME: Final = VolumeId(1)
_SIX: Final = "a b c d e f"
_ZONES: Final = {"a": "az1", "b": "az1", "c": "az2", "d": "az2", "e": "az3", "f": "az3"}


def group_of(words: str, id: int = 0, epoch: int = 1) -> Group:
    members = []
    for slot, word in enumerate(words.split()):
        reason = Reason.MOVE if ">" in word else Reason.REPAIR
        for place, node in enumerate(word.replace(">", "+").split("+")):
            if node:
                members.append(SlotHolder(slot, NodeId(node), created=True, reason=reason if place else None))
    return Group(GroupId(id), Epoch(epoch), tuple(members))


@dataclass
class Scenario:
    """The inputs of one round of the repair planner."""

    groups: list[Group]
    zones: dict[str, str]
    draining: set[str] = field(default_factory=set)
    silent_s: dict[str, float] = field(default_factory=dict)
    bad_s: dict[Key, float] = field(default_factory=dict)
    reports: dict[Key, SegmentReport] = field(default_factory=dict)
    fences: dict[int, Fence] = field(default_factory=dict)
    unfit: set[str] = field(default_factory=set)
    refusing: set[str] = field(default_factory=set)
    loss_accepted_ago_s: float = 10.0

    def silent(self, **seconds: float) -> "Scenario":
        self.silent_s |= seconds
        return self

    def says(self, node: str, state: str = "ok", *, group: int = 0, **fields: int) -> "Scenario":
        """Set the node's report on its segment of the group."""
        known = self.reports.get((_VOLUME, GroupId(group), NodeId(node))) or _report(group, 0, state)
        said, _, failure = state.partition(": ")
        self.reports[_VOLUME, GroupId(group), NodeId(node)] = replace(
            known, state=SegmentState(said), failure=failure, **fields
        )
        return self

    def bad(self, node: str, for_s: float, state: str = "", *, group: int = 0) -> "Scenario":
        """The node responds, but its segment failed this long ago.

        Without a state, the segment is missing.
        """
        key = _VOLUME, GroupId(group), NodeId(node)
        self.bad_s[key] = for_s
        if state:
            return self.says(node, state, group=group)
        self.reports.pop(key, None)
        return self

    def fence(self, group: int = 0, *, ago_s: float = LEASE_S, **fields: int | bool) -> "Scenario":
        epoch = self.groups[group].membership_epoch
        known = Fence(epoch, _NOW_S - ago_s, Lsn(90), timeline_epoch=Epoch(0), promised=Epoch(0))
        self.fences[group] = replace(known, **fields)  # type: ignore[arg-type]
        return self

    def plan(self) -> list[str]:
        return [_told(step) for step in self.steps()]

    def steps(self) -> list[Step]:
        nodes = [
            Node(NodeId(name), az, f"{name}:1", name in self.draining) for name, az in self.zones.items()
        ]
        facts = RepairInputs(
            _NOW_S,
            nodes,
            {node.id: self.silent_s.get(node.id, 0.1) for node in nodes},
            self.reports,
            {key: _NOW_S - for_s for key, for_s in self.bad_s.items()},
            {(_VOLUME, GroupId(id)): fence for id, fence in self.fences.items()},
            {NodeId(node) for node in self.unfit},
            {NodeId(node) for node in self.refusing},
            loss_accepted_s={(_VOLUME, GroupId(0)): _NOW_S - self.loss_accepted_ago_s},
        )
        volume = PlacedVolume(_VOLUME, "main", 1 << 20, Epoch(1), "w1", tuple(self.groups))
        return plan_membership([volume], facts, RepairTimeouts())


def scene(*words: str, epoch: int = 1, loss_accepted: bool = False, **zones: str) -> Scenario:
    """Return a scenario whose groups have only healthy members.

    `zones` is for the nodes other than A to F.
    """
    groups = [
        replace(group_of(each, id, epoch), loss_accepted=loss_accepted) for id, each in enumerate(words)
    ]
    found = Scenario(groups, _ZONES | zones)
    for group in groups:
        for member in group.members:
            state = "filling" if member.filling else "ok"
            found.reports[_VOLUME, group.id, member.node] = _report(group.id, member.slot, state, epoch)
    return found


def _report(group: int, slot: int, state: str, membership: int = 1) -> SegmentReport:
    return SegmentReport(
        volume=_VOLUME,
        id=SegmentId(GroupId(group), slot),
        scl=Lsn(100),
        known_vdl=Lsn(100),
        promised_epoch=Epoch(1),
        timeline_epoch=Epoch(1),
        membership_epoch=Epoch(membership),
        state=SegmentState(state.partition(": ")[0]),
        hot_bytes=0,
        delta_layers=0,
        image_layers=0,
        layer_bytes=0,
    )


def _told(step: Step) -> str:
    match step:
        case Begin(_, group, slot, target, reason, why):
            return f"pg{group.id}: {target} for {'abcdef'[slot]} ({reason}: {why})"
        case Tell(_, group):
            return f"pg{group.id}: tell {group.membership_epoch}"
        case Finish(_, group, replacement, promised):
            return f"pg{group.id}: {replacement.node} is filled, promised {promised}"
        case Revert(_, group, replacement, why):
            return f"pg{group.id}: {replacement.node} goes ({why})"
        case Drop(_, group, node):
            return f"pg{group.id}: {node} drops"
        case EndLoss(_, group):
            return f"pg{group.id}: its loss is over"


# Suspects


def test_a_healthy_group_is_left_alone() -> None:
    assert scene(_SIX, g="az3").plan() == []


@pytest.mark.parametrize(
    ("why", "seen", "expected"),
    [
        ("a node that restarts gets its time", scene(_SIX, g="az3").silent(f=29.9), []),
        (
            "a node that is gone",
            scene(_SIX, g="az3").silent(f=30),
            ["pg0: g for f (repair: f has not answered for 30 s)"],
        ),
        ("a segment that fails gets its time", scene(_SIX, g="az3").bad("f", 4.9, "failed: hot log"), []),
        (
            "a segment that has failed",
            scene(_SIX, g="az3").bad("f", 5.2, "failed: hot log"),
            ["pg0: g for f (repair: failed: hot log)"],
        ),
        ("what is missing gets its time", scene(_SIX, g="az3").bad("f", 4.9), []),
        (
            "what is missing is made anew where it was",
            scene(_SIX, g="az3").bad("f", 5.2),
            ["pg0: f for f (repair: f does not have it)"],
        ),
        (
            "what was missing when the node answered last may be there by now",
            scene(_SIX, g="az3").bad("f", 7).silent(f=2.5),
            [],
        ),
        ("a gap is no failure", scene(_SIX, g="az3").says("f", "behind"), []),
        ("nobody is there to take it", scene(_SIX).silent(f=99), []),
        ("the only spare node is silent", scene(_SIX, g="az3").silent(f=99, g=3.1), []),
        (
            "the only spare node has a bad disk",
            scene(_SIX, g="az3").silent(f=99).says("g", "disk failed: hot log: I/O error", group=7),
            [],
        ),
        (
            "the only spare node has damage, which peers mend",
            scene(_SIX, g="az3").silent(f=99).says("g", "failed: layers missing or damaged: x", group=7),
            ["pg0: g for f (repair: f has not answered for 99 s)"],
        ),
        (
            "the only spare node keeps no log, or has not answered yet",
            replace(scene(_SIX, g="az3").silent(f=99), unfit={"g"}),
            [],
        ),
        (
            "with three left the group can be filled from",
            scene(_SIX, g="az3", h="az2").silent(f=99, e=5, d=5),
            ["pg0: g for f (repair: f has not answered for 99 s)"],
        ),
        ("with two left it cannot", scene(_SIX, g="az3").silent(f=99, e=5, d=5, c=5), []),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_suspects(why: str, seen: Scenario, expected: list[str]) -> None:
    assert seen.plan() == expected


def test_a_segment_missing_on_a_draining_node_is_created_elsewhere() -> None:
    seen = scene(_SIX, g="az3").bad("f", 5.2)
    seen.draining = {"f"}
    assert seen.plan() == ["pg0: g for f (repair: f does not have it)"]


@pytest.mark.parametrize(
    ("made", "expected"),
    [("abc", []), ("abcd", ["pg0: f for f (repair: f does not have it)"])],
    ids=["nobody can have written to three", "four may have been written to, and it with them"],
)
def test_a_segment_never_created_counts_as_missing_once_the_group_is_writable(
    made: str, expected: list[str]
) -> None:
    seen = scene(_SIX, g="az3").bad("f", 99)
    (group,) = seen.groups
    seen.groups = [replace(group, members=tuple(replace(m, created=m.node in made) for m in group.members))]
    assert seen.plan() == expected


def test_a_segment_that_fails_before_anybody_confirmed_it_is_replaced() -> None:
    seen = scene(_FILLING, g="az3", h="az3").silent(f=99).bad("g", 5.2, "failed: hot log")
    (group,) = seen.groups
    members = tuple(replace(member, created=member.node != "g") for member in group.members)
    seen.groups = [replace(group, members=members)]
    assert seen.plan() == ["pg0: g goes (its replacement: failed: hot log)"]


def test_a_group_with_only_three_created_segments_gets_the_rest_elsewhere() -> None:
    half = scene(_SIX, g="az3")
    members = [replace(each, created=each.node in "abc") for each in half.groups[0].members]
    half.groups[0] = replace(half.groups[0], members=tuple(members))
    for node in "def":
        half.bad(node, 99)
    assert half.plan() == [], "they will be made as soon as their nodes are asked"
    half.refusing = {"e", "f"}
    assert half.plan() == ["pg0: g for e (repair: e does not have it)"]


def test_a_loss_that_is_accepted_leaves_one_to_fill_from() -> None:
    lost = {"b": 99.0, "c": 99.0, "d": 99.0, "e": 99.0, "f": 99.0}
    assert scene(_SIX, g="az3").silent(**lost).plan() == []
    assert scene(_SIX, loss_accepted=True, g="az3").silent(**lost).plan() == [
        "pg0: g for c (repair: c has not answered for 99 s)"
    ]
    assert scene(_SIX, loss_accepted=True, g="az3").silent(**lost, a=99).plan() == []


@pytest.mark.parametrize("away", ["def", "ef", ""])
def test_an_accepted_loss_is_cleared_once_three_segments_are_healthy(away: str) -> None:
    lost = dict.fromkeys(away, 99.0)
    assert scene(_SIX, loss_accepted=True, g="az3").silent(**lost).plan() == ["pg0: its loss is over"]


def test_responses_from_before_an_accepted_loss_do_not_clear_it() -> None:
    just_lost = replace(scene(_SIX, loss_accepted=True), loss_accepted_ago_s=0.3)
    assert just_lost.silent(c=0.5, d=0.5, e=0.5, f=0.5).plan() == []
    assert just_lost.silent(c=0.1).plan() == ["pg0: its loss is over"]


def test_two_suspects_of_a_group_are_replaced_one_after_the_other() -> None:
    two = {"e": 99.0, "f": 99.0}
    assert scene(_SIX, g="az3", h="az3").silent(**two).plan() == [
        "pg0: g for e (repair: e has not answered for 99 s)"
    ]
    assert scene("a b c d e+g f", epoch=2, g="az3", h="az3").silent(**two).plan() == [
        "pg0: h for f (repair: f has not answered for 99 s)"
    ]


def test_two_groups_are_both_changed_and_share_the_work() -> None:
    assert scene(_SIX, _SIX, g="az3", h="az3").silent(f=99).plan() == [
        "pg0: g for f (repair: f has not answered for 99 s)",
        "pg1: h for f (repair: f has not answered for 99 s)",
    ]


# Changes in progress

_FILLING = "a b c d e f+g"


@pytest.mark.parametrize(
    ("why", "seen", "expected"),
    [
        ("while it is filled it is told", scene(_FILLING, g="az3").silent(f=99), ["pg0: tell 1"]),
        ("the suspect is back first", scene(_FILLING, g="az3"), ["pg0: g goes (f is back)"]),
        (
            "the suspect is back, and behind",
            scene(_FILLING, g="az3").says("f", "behind"),
            ["pg0: g goes (f is back)"],
        ),
        (
            "the suspect is back with a bad disk",
            scene(_FILLING, g="az3").says("f", "failed: hot log"),
            ["pg0: tell 1"],
        ),
        (
            "the suspect that is back stays, even when the other is filled",
            scene(_FILLING, g="az3").fence(),
            ["pg0: g goes (f is back)"],
        ),
        (
            "it is filled",
            scene(_FILLING, g="az3").silent(f=99).fence(promised=4),
            ["pg0: g is filled, promised 4"],
        ),
        (
            "the replacement is gone",
            scene(_FILLING, g="az3", h="az3").silent(f=99, g=40),
            ["pg0: g goes (its replacement: g has not answered for 40 s)"],
        ),
        (
            "the replacement has failed",
            scene(_FILLING, g="az3").silent(f=99).bad("g", 5.2, "failed: hot log"),
            ["pg0: g goes (its replacement: failed: hot log)"],
        ),
        (
            "nobody votes in the slot, and who fills it is gone",
            scene("a b c d e +g", g="az3", h="az3").silent(f=99, g=40),
            ["pg0: h for f (repair: its replacement: g has not answered for 40 s)"],
        ),
        (
            "nobody votes in the slot, and who fills it has lost it again",
            scene("a b c d e +f", g="az3").bad("f", 5.2),
            ["pg0: f for f (repair: its replacement: f does not have it)"],
        ),
        ("a move goes on while all is well", scene("a b c d e f>g", g="az3"), ["pg0: tell 1"]),
        (
            "a move is done",
            scene("a b c d e f>g", g="az3").fence(promised=4),
            ["pg0: g is filled, promised 4"],
        ),
        (
            "a move goes on when who is moved is gone",
            scene("a b c d e f>g", g="az3").silent(f=99),
            ["pg0: tell 1"],
        ),
        (
            "another suspect, while one is replaced",
            scene(_FILLING, g="az3", h="az2").silent(f=99, c=30),
            ["pg0: h for c (repair: c has not answered for 30 s)"],
        ),
        (
            "one of two is filled; the newest epoch that is granted counts as promised",
            scene("a b c+h d e f+g", g="az3", h="az2").silent(f=99, c=99).says("h", "filling", scl=Lsn(9)).fence(),
            ["pg0: g is filled, promised 1"],
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_a_change_continues(why: str, seen: Scenario, expected: list[str]) -> None:
    assert seen.plan() == expected


@pytest.mark.parametrize(
    ("why", "seen"),
    [
        ("nobody was told yet", scene(_FILLING, g="az3")),
        ("they were told of an older epoch", scene(_FILLING, epoch=2, g="az3").fence(epoch=Epoch(1))),
        ("it lacks log", scene(_FILLING, g="az3").fence(scl=Lsn(101))),
        ("it lacks the timeline", scene(_FILLING, g="az3").fence(timeline_epoch=Epoch(2))),
        ("it does not answer", scene(_FILLING, g="az3").silent(g=3.1).fence()),
        ("it thinks that it has a vote", scene(_FILLING, g="az3").says("g", "ok").fence()),
        ("it has failed", scene(_FILLING, g="az3").says("g", "failed: hot log").fence()),
        ("it is not there", scene(_FILLING, g="az3").bad("g", 0.1).fence()),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_replacement_gets_no_vote_while(why: str, seen: Scenario) -> None:
    assert seen.silent(f=99).plan() == [f"pg0: tell {seen.groups[0].membership_epoch}"]


def test_a_replacement_gets_no_vote_before_its_node_has_confirmed_it() -> None:
    """Otherwise it would be requested repeatedly, and recreated if it is lost: an empty segment with a vote."""
    seen = scene(_FILLING, g="az3").silent(f=99).fence()
    (group,) = seen.groups
    members = tuple(replace(member, created=member.node != "g") for member in group.members)
    seen.groups = [replace(group, members=members)]
    assert seen.plan() == ["pg0: tell 1"]


# Sending the membership, and dropping segments


def test_a_member_with_an_old_epoch_gets_the_membership_once_it_responds() -> None:
    assert scene(_SIX, epoch=3).says("d", membership_epoch=Epoch(2)).plan() == ["pg0: tell 3"]
    assert scene(_SIX, epoch=3).says("d", membership_epoch=Epoch(2)).silent(d=5).plan() == []


def test_a_former_member_drops_its_segment() -> None:
    was_f = scene("a b c d e g", epoch=3, g="az3").says("f", "removed", membership_epoch=Epoch(2))
    assert was_f.plan() == ["pg0: f drops"]
    assert replace(was_f, silent_s={"f": 5.0}).plan() == []


def test_no_segment_is_dropped_before_three_voters_know_of_its_removal() -> None:
    seen = scene("a b c d e g", epoch=3, g="az3").says("f", "removed", membership_epoch=Epoch(2))
    for node in "abcd":
        seen.says(node, membership_epoch=Epoch(2))
    assert seen.plan() == ["pg0: tell 3"]
    assert seen.says("d", membership_epoch=Epoch(3)).plan() == ["pg0: tell 3", "pg0: f drops"]


def test_a_segment_of_another_group_is_not_dropped() -> None:
    assert scene(_SIX, g="az3").says("g", group=5).plan() == []


# Moves


def _drained(node: str, seen: Scenario) -> Scenario:
    return replace(seen, draining={node})


@pytest.mark.parametrize(
    ("why", "seen", "expected"),
    [
        ("a drained node", _drained("f", scene(_SIX, g="az3")), ["pg0: g for f (move: f is drained)"]),
        ("not while one is suspect", _drained("f", scene(_SIX, g="az3").silent(a=40)), []),
        ("not while one is silent", _drained("f", scene(_SIX, g="az3").silent(a=4)), []),
        (
            "not while another one of the group is replaced",
            _drained("f", scene("a b c d e+h f", g="az3", h="az3").silent(e=99)),
            ["pg0: tell 1"],
        ),
        ("not to a node that is drained", _drained("g", scene(_SIX, g="az3")), []),
        ("the zone has no other node", _drained("f", scene(_SIX, g="az2")), []),
        (
            "a zone is back: the third one of another zone goes there",
            scene("a b g d e f", g="az1", c="az2"),
            ["pg0: c for a (move: 3 of the group are in az1)"],
        ),
        ("a node of the zone has no more room", scene(_SIX, "a b c d e g", g="az3"), []),
        (
            "a node of the zone has room",
            scene(_SIX, _SIX, g="az3"),
            ["pg0: g for e (move: g has room)"],
        ),
        ("a node of another zone is none", scene(_SIX, _SIX, g="az9"), []),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_moves(why: str, seen: Scenario, expected: list[str]) -> None:
    assert seen.plan() == expected


def test_two_drained_members_of_a_zone_move_together() -> None:
    seen = scene("a b c d e>g f", g="az3", h="az3", i="az1")
    assert replace(seen, draining={"e", "f"}).plan() == ["pg0: h for f (move: f is drained)"]
    assert replace(seen, draining={"e", "a"}).plan() == ["pg0: tell 1"]


def test_concurrent_optional_moves_are_limited() -> None:
    many = [_SIX] * (MOVES_AT_ONCE + 3)
    begun = _drained("f", scene(*many, g="az3", h="az3")).plan()
    assert len(begun) == MOVES_AT_ONCE
    assert {each.split()[1] for each in begun} == {"g", "h"}
    going = ["a b c d e f>g"] * 3 + [_SIX] * 5
    steps = _drained("f", scene(*going, g="az3", h="az3")).plan()
    assert sum("move" in step for step in steps) == MOVES_AT_ONCE - 3
    assert sum("tell" in step for step in steps) == 3


def test_repairs_are_not_held_back_by_moves() -> None:
    going = ["a b c d e f>g"] * MOVES_AT_ONCE + [_SIX]
    assert scene(*going, g="az3", h="az1").silent(a=30).plan()[-1] == (
        f"pg{MOVES_AT_ONCE}: h for a (repair: a has not answered for 30 s)"
    )


# Fences: what the members had when they learned the epoch

Told = dict[NodeId, MembershipAck]


def _told_by(nodes: str, scl: int = 7, timeline: int = 2, promised: int = 3) -> Told:
    return {NodeId(node): MembershipAck(Lsn(scl), Epoch(timeline), Epoch(promised)) for node in nodes}


def test_three_voters_make_a_fence() -> None:
    group = group_of(_FILLING, epoch=2)
    told = _told_by("a") | _told_by("b", scl=9, timeline=1) | _told_by("c", promised=5)
    assert fence_of(group, told, None, 10.0) == Fence(Epoch(2), 10.0, Lsn(9), Epoch(2), Epoch(5))


def test_two_voters_and_a_filling_member_make_no_fence() -> None:
    assert fence_of(group_of(_FILLING, epoch=2), _told_by("abg", scl=99), None, 10.0) is None


def test_the_scl_of_a_filling_member_does_not_set_the_fence() -> None:
    found = fence_of(group_of(_FILLING, epoch=2), _told_by("abc") | _told_by("g", scl=99), None, 10.0)
    assert found == Fence(Epoch(2), 10.0, Lsn(7), Epoch(2), Epoch(3))


def test_a_fence_keeps_its_first_time() -> None:
    group = group_of(_FILLING, epoch=2)
    first = fence_of(group, _told_by("abc"), None, 10.0)
    assert fence_of(group, _told_by("abcd", scl=8), first, 12.0) == replace(first, scl=Lsn(8))
    assert fence_of(group, _told_by("a", scl=8), first, 12.0) == first, (
        "later it is enough that it stood once"
    )


def test_a_fence_of_an_older_epoch_does_not_count() -> None:
    old = fence_of(group_of(_FILLING, epoch=2), _told_by("abc"), None, 10.0)
    newer = group_of("a b c+h d e f+g", epoch=3)
    assert fence_of(newer, _told_by("abc"), old, 12.0).since_s == 12.0
    assert fence_of(newer, _told_by("ab"), old, 12.0) is None


def test_time_without_a_fence_does_not_count() -> None:
    group = group_of(_FILLING, epoch=2)
    before = fence_of(group, _told_by("ab"), None, 10.0)
    assert fence_of(group, _told_by("abc"), before, 15.0).since_s == 15.0


def test_after_an_accepted_loss_the_survivors_make_a_fence() -> None:
    lost = replace(group_of(_FILLING, epoch=2), loss_accepted=True)
    assert fence_of(lost, _told_by("a"), None, 10.0) is not None
    assert fence_of(lost, {}, None, 10.0) is None


def test_all_survivors_must_respond_before_any_decision() -> None:
    lost = replace(group_of(_FILLING, epoch=2), loss_accepted=True)
    assert fence_of(lost, _told_by("a"), None, 10.0, {"a", "b"}) is None
    both = fence_of(lost, _told_by("a") | _told_by("b", scl=8), None, 11.0, {"a", "b"})
    assert both.scl == 8
    assert fence_of(lost, _told_by("a"), both, 12.0, {"a", "b"}) == both, "what b has alone stays the mark"
    assert fence_of(lost, _told_by("a"), both, 40.0, {"a"}).scl == 7, "until it is gone as well"


def test_the_plan_names_the_survivors() -> None:
    lost = scene(_FILLING, loss_accepted=True, g="az3").silent(b=20, c=99, d=99, e=99, f=99)
    assert [step.awaited for step in lost.steps() if isinstance(step, Tell)] == [{"a", "b"}]
    well = scene(_FILLING, g="az3").silent(b=20, f=99)
    assert [step.awaited for step in well.steps() if isinstance(step, Tell)] == [()]


# Placement of replacements


@pytest.mark.parametrize(
    ("why", "words", "slot", "more", "away", "load", "expected"),
    [
        ("to the same zone", _SIX, 5, "g3 h2", "", {}, "g"),
        ("to the emptier node", _SIX, 5, "g3 h3", "", {"g": 2, "h": 1}, "h"),
        ("of two equals by name", _SIX, 5, "h3 g3", "", {}, "g"),
        ("not to one that holds another slot", _SIX, 5, "", "", {}, None),
        ("not to one that fills another slot", "a b c d e+g f", 5, "g3", "", {}, None),
        ("the zone lives and has no node free", _SIX, 5, "g1", "", {}, None),
        ("the zone is gone: to another one", _SIX, 5, "g1", "ef", {}, "g"),
        ("the zone is gone: to one of its own that is back", _SIX, 5, "g1 h3", "ef", {}, "h"),
        ("where no zone has room to the less crowded one", "a b c d g f", 5, "g1 h1 i2", "ef", {"h": 0, "i": 9}, "i"),
        ("a fourth zone has room", _SIX, 5, "g4", "ef", {}, "g"),
        ("its own zone before a fourth", _SIX, 5, "g4 h3", "", {"h": 9}, "h"),
        ("a slot that changes hands is where it will be", "a b c d e+g f", 5, "g1 h3 i1", "ef", {}, "h"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_replacement_for(
    why: str, words: str, slot: int, more: str, away: str, load: dict[str, int], expected: str | None
) -> None:
    zones = _ZONES | {each[0]: f"az{each[1]}" for each in more.split()}
    nodes = [Node(NodeId(name), az, f"{name}:1") for name, az in zones.items()]
    usable = {node.id for node in nodes} - {NodeId(name) for name in away}
    by_node = {NodeId(name): count for name, count in load.items()}
    assert replacement_for(group_of(words), slot, nodes, by_node, usable) == expected
