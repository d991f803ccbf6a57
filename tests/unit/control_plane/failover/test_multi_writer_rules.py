"""The multi-writer rules: which member bootstraps the group, which members join, and whose volume represents
a point in time.
"""

from dataclasses import replace

import pytest

from cluster.writer_group import GroupBootstrap, MemberState
from cluster.writer_term import WriterTerm
from control_plane.failover.multi_writer_rules import (
    COPY_PAUSE_S,
    Admit,
    Copy,
    MemberReport,
    NextGeneration,
    StopCounting,
    Wait,
    next_step,
)
from control_plane.metadata.encoding import decode, encode_changes
from control_plane.state import rules
from control_plane.state.clusters import multi_writer
from control_plane.state.models.core import GroupMember, WriterGroup
from control_plane.state.state import State

_NOW_S = 10 * COPY_PAUSE_S
_FOUNDED = GroupBootstrap("run a", ())
_ADDRESSES = {"db1": "h:1", "db2": "h:2", "db3": "h:3"}


def _reporting(id, state="unknown", counts=True, copied_at_s=0.0, **fields):
    member = GroupMember(id, id, counts=counts, copied_at_s=copied_at_s)
    said = {} if state == "unknown" else {"run": f"run {id}", "position": f"has {id}"}
    return MemberReport(member, state=MemberState(state), **said | fields)


def _step(founding, *members):
    return next_step(WriterGroup(tuple(each.member for each in members), 0.0, 1, founding), members, _NOW_S)


def test_the_most_advanced_member_bootstraps_and_fetches_from_the_others():
    step = _step(
        None,
        _reporting("a", "waiting"),
        _reporting("b", "waiting", transactions=9),
        _reporting("c", counts=False),
    )
    assert step == GroupBootstrap("run b", (("a", "has a"), ("b", "has b")))


@pytest.mark.parametrize("state", ["unknown", "joining", "cut off"])
def test_a_majority_does_not_bootstrap_without_a_member_that_may_have_the_last_commit(state):
    assert _step(
        None, _reporting("a", "waiting"), _reporting("b", "waiting"), _reporting("c", state)
    ) == Wait(("c",))


@pytest.mark.parametrize(
    ("founder", "other", "expected"),
    [
        (_reporting("a", "waiting"), "waiting", Wait()),
        (_reporting("a", "founding"), "waiting", Wait()),
        (_reporting("a", "waiting", run="another"), "waiting", NextGeneration()),
        (_reporting("a", "cut off"), "joining", NextGeneration()),
        (_reporting("a", "cut off"), "unknown", Wait(("b",))),
        (_reporting("a"), "waiting", Wait(("a",))),
    ],
)
def test_a_generation_is_bootstrapped_only_once(founder, other, expected):
    assert _step(_FOUNDED, founder, _reporting("b", other)) == expected


@pytest.mark.parametrize(
    ("b", "c", "expected"),
    [
        (_reporting("b", "waiting"), _reporting("c", "waiting"), Admit("b", "run b")),
        (_reporting("b", "waiting"), _reporting("c", "joining"), Wait()),
        (_reporting("b", has_volume=False, counts=False), _reporting("c", "waiting"), Copy("b")),
        (_reporting("b", "waiting", outdated=True), _reporting("c"), Copy("b")),
        (
            _reporting("b", "waiting", outdated=True, copied_at_s=_NOW_S - 1),
            _reporting("c"),
            Admit("b", "run b"),
        ),
        (_reporting("b", is_dead=True), _reporting("c"), StopCounting("b")),
        (_reporting("b", is_dead=True, counts=False), _reporting("c", "waiting"), Admit("c", "run c")),
    ],
)
def test_missing_members_join_a_running_group(b, c, expected):
    assert _step(_FOUNDED, _reporting("a", "online", sees=("a",)), b, c) == expected


def test_nothing_happens_to_a_member_until_the_group_has_expelled_it():
    online = _reporting("a", "online", sees=("a", "b", "c"))
    assert _step(_FOUNDED, online, _reporting("b", "waiting"), _reporting("c", is_dead=True)) == Wait()


@pytest.mark.parametrize("gone", [_reporting("b", is_dead=True), _reporting("b", "waiting")])
def test_no_member_joins_before_the_group_has_noticed_a_stopped_engine(gone):
    online = _reporting("a", "online", sees=("a", "b"))
    assert _step(_FOUNDED, online, gone, _reporting("c", "waiting", counts=False)) == Wait()


def _group():
    state = rules.create_volume(State(), "main", 1 << 20)
    state = rules.promote(state, "main", WriterTerm(1, "db2", "the first writer", 0.0, 1.0))
    state = multi_writer.put_members(state, _ADDRESSES, 2.0)
    for member in state.writer_group.members[::2]:
        state = multi_writer.assign_volume(
            rules.create_volume(state, "fork", 1 << 20), member, "fork", "new", 2.0
        )
    return state


def test_the_volume_stays_with_its_writer_and_the_record_survives_a_restart():
    state = multi_writer.record_bootstrap(_group(), GroupBootstrap("run", (("db2", "text"),)))
    found = [(each.volume, each.counts) for each in state.members_with_volume()]
    assert found == [("main@db1", False), ("main", True), ("main@db3", False)]
    assert state.writer_group.generation > 1  # instances ignore assignments of an older term
    assert multi_writer.put_members(decode(encode_changes(State(), state)), _ADDRESSES, 9.0) == state
    assert {each.window_s for each in rules.set_window(state, "main", 7).volumes()} == {7}


def test_a_time_means_the_volume_of_a_member_that_answered_then():
    state = rules.record_served(_group(), "main@db3", 3, 5.0)
    _, db2, db3 = state.members_with_volume()
    state = multi_writer.begin_term(state, db2, "killed", 10.0)
    state = multi_writer.begin_term(state, db3, "killed", 20.0)
    state = rules.record_served(state, "main", 4, 30.0)
    found = [multi_writer.volume_in_use(state, time_s) for time_s in (3, 7, 15, 25, 35)]
    assert found == ["main", "main", "main@db3", "main@db3", "main"]


def test_a_backtrack_replaces_every_volume_and_begins_a_generation():
    state = before = multi_writer.record_bootstrap(_group(), _FOUNDED)
    for member in state.members_with_volume():
        state = rules.create_volume(state, f"fork {member.id}", 1 << 20)
    state = multi_writer.backtrack_group(
        state, [(each, f"fork {each.id}") for each in state.members_with_volume()], "back", 50
    )
    assert [each.cluster for each in state.retired_volumes()] == ["main", "main@db1", "main@db3"]
    assert state.writer_group == replace(before.writer_group, begun_s=50, generation=3, founding=None)
