"""The autoscaling rule for readers, and what it records."""

from dataclasses import replace

import pytest

from cluster.capacity import Load, Scaling
from cluster.errors import CommandFailed
from cluster.routing.endpoint import Endpoint, Target
from cluster.writer_term import WriterTerm
from control_plane.capacity.scaling_rules import (
    Add,
    Drain,
    InstanceLoad,
    Remove,
    ScalingPolicy,
    Undrain,
    after,
)
from control_plane.clusters.capacity_rules import set_scaling
from control_plane.state import rules
from control_plane.state.clusters import cluster_specs
from control_plane.state.event_log import with_events
from control_plane.state.models.core import Instance
from control_plane.state.state import State
from endpoints.balancing import rank_targets, readers_or_writer
from sixfold.commands.clusters.scaling import parse_target
from volume.errors import InvalidRequest

SCALING = Scaling(0, 4, Load.CPU, 60, out_cooldown_s=300, in_cooldown_s=300)
START_S = 10_000
WRITER = InstanceLoad("w", 10, 1)


def first_step(*readers, writer=WRITER, scaled_s=0, **changes):
    """Return the first step under this load: its time in seconds, its kind, and its count or reader."""
    tracker = ScalingPolicy(replace(SCALING, **changes))
    for second in range(0, 2000, 5):
        if step := tracker.decide(writer, readers, scaled_s, START_S + second):
            return second, type(step), step.count if isinstance(step, Add) else step.id
    return None


def own(id, load, sessions=1, **more):
    return InstanceLoad(id, load, sessions, scaled=True, **more)


def test_readers_are_added_in_proportion_after_three_minutes_up_to_the_maximum():
    assert first_step(InstanceLoad("a", 70)) == (180, Add, 1)
    assert first_step(InstanceLoad("a", 100), InstanceLoad("b", 100)) == (180, Add, 2)
    assert first_step(InstanceLoad("a", 100), InstanceLoad("b", 100), max_readers=3) == (180, Add, 1)
    assert first_step(InstanceLoad("a", 100), max_readers=1) is None
    assert first_step(writer=InstanceLoad("w", 99)) == (180, Add, 1)
    assert first_step(InstanceLoad("a", 60), writer=InstanceLoad("w", 99)) is None


def test_a_dip_restarts_the_three_minutes():
    tracker = ScalingPolicy(SCALING)
    loads = {0: 90, 170: 50, 175: 90, 350: 90}
    assert not any(tracker.decide(WRITER, [InstanceLoad("a", loads[s])], 0, START_S + s) for s in loads)


def test_a_peak_restarts_the_fifteen_minutes():
    tracker = ScalingPolicy(SCALING)
    loads = {0: 0, 800: 59, 805: 0, 1700: 0}
    assert not any(tracker.decide(WRITER, [own("a", loads[s])], 0, START_S + s) for s in loads)
    assert isinstance(tracker.decide(WRITER, [own("a", 0)], 0, START_S + 1705), Drain)


def test_cooldowns_and_a_starting_reader_delay_steps_but_bounds_apply_at_once():
    assert first_step(InstanceLoad("a", 70), scaled_s=START_S) == (300, Add, 1)
    assert first_step(own("a", 0), scaled_s=START_S, in_cooldown_s=1000) == (1000, Drain, "a")
    assert first_step(InstanceLoad("a", 70), own("b", None, starts=True)) is None
    assert first_step(scaled_s=START_S, min_readers=2) == (0, Add, 2)
    assert first_step(own("a", 90), InstanceLoad("b", 90), scaled_s=START_S, max_readers=1) == (0, Drain, "a")


def test_only_an_added_reader_is_removed_and_only_if_the_others_can_take_over():
    assert first_step(InstanceLoad("a", 0, 0), own("b", 9, 5), own("c", 9, 2)) == (900, Drain, "c")
    assert first_step(InstanceLoad("a", 0), InstanceLoad("b", 0), max_readers=1) is None
    assert first_step(own("a", 0), min_readers=1) is None
    assert first_step(own("a", 40), own("b", 40)) is None
    assert first_step(own("a", 20), writer=InstanceLoad("w", 50)) is None
    assert first_step(own("a", 53), writer=InstanceLoad("w", 0)) == (900, Drain, "a")
    assert first_step(own("a", 55), writer=InstanceLoad("w", 0)) is None  # above 90% of the target


def test_a_leaving_reader_ends_after_its_sessions_or_five_minutes_unless_it_is_needed():
    assert first_step(own("a", 0, 0, dismissed_s=START_S)) == (5, Remove, "a")
    for sessions in (3, None):
        assert first_step(own("a", 0, sessions, dismissed_s=START_S)) == (300, Remove, "a")
    leaving = own("a", 0, dismissed_s=START_S)
    assert first_step(leaving, InstanceLoad("b", 90)) == (180, Undrain, "a")
    assert first_step(writer=leaving) == (0, Undrain, "a")
    assert isinstance(ScalingPolicy(None).decide(WRITER, [leaving], 0, START_S), Undrain)


def test_steps_are_recorded_with_an_event_and_never_hit_the_writer():
    instances = [Instance(id, "az1", f"{id}:1", scaled=True) for id in ("a", "w")]
    state = rules.put_nodes(rules.create_volume(State(), "main", 1), (), instances)
    state = rules.promote(state, "main", WriterTerm(1, "w", "", 0))
    new = with_events(state, after(state, "main", Drain("a", "why"), 7), 7)
    assert [each.message for each in new.events.values()] == ["Scaling lets a leave: why"]
    known = cluster_specs.as_configured(new, Instance("a", "az1", "a:1"))
    assert (known.scaled, known.dismissed_s, new.spec("main").scaled_s) == (True, 7, 7)
    with pytest.raises(InvalidRequest, match="writer"):
        after(state, "main", Remove("w", ""), 7)


@pytest.mark.parametrize(
    "bad",
    [
        *({"max_readers": each} for each in (0, 16)),
        *({"target": each} for each in (0, 100, float("nan"))),
        {"min_readers": 5},
        {"in_cooldown_s": 0},
    ],
)
def test_bad_scaling_settings_are_refused(bad):
    with pytest.raises(InvalidRequest):
        set_scaling(rules.create_volume(State(), "main", 1), "main", replace(SCALING, **bad))


def test_a_leaving_reader_is_the_last_choice():
    targets = [Target("a", "", False, True, leaving=True), Target("w", "", True, True)]
    assert [each.id for each in rank_targets(Endpoint("reader", ""), targets, {})] == ["w", "a"]
    assert [each.id for each in readers_or_writer(targets)] == ["w"]


def test_targets_are_taken_as_users_write_them():
    assert {parse_target(it) for it in ("cpu 60%", "60 % CPU", "cpu=60", "60%")} == {(Load.CPU, 60)}
    assert parse_target("2.5 connections") == parse_target("Connections: 2.5") == (Load.CONNECTIONS, 2.5)
    for text in ("", "60", "cpu", "cpu -5", "connections 5%", "connections 1,000", "memory 5"):
        with pytest.raises(CommandFailed, match="such as 'cpu 60%'"):
            parse_target(text)
