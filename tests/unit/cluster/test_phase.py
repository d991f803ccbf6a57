"""The phase of a cluster, its transitions, and the marks in volume names."""

from itertools import product

import pytest

from cluster import volume_names
from cluster.phase import TRANSITIONS, Flags, Phase, Transition, flags_for, phase_of
from control_plane.state import rules
from control_plane.state.state import State


@pytest.mark.parametrize(
    ("name", "stored", "phase"),
    [
        (volume_names.of_member("main", "db2"), "main@db2", Phase.RUNNING),
        (volume_names.creating("dev"), "dev+", Phase.CREATING),
        (volume_names.creating("dev", "17"), "dev+17", Phase.CREATING),
        (volume_names.restoring("dev"), "dev (restoring)", Phase.RESTORING),
        (volume_names.retired("main@db2", 17.2), "main@db2~17", Phase.RETIRED),
        (volume_names.deleted(3), "~3", Phase.DELETED),
    ],
)
def test_marks_keep_their_stored_form(name, stored, phase):
    assert (name, phase_of(Flags(), name)) == (stored, phase)
    assert not volume_names.USER_NAME.fullmatch(name)


def test_every_transition_stores_the_phase_that_the_table_names():
    for flags in (Flags(*each) for each in product((False, True), repeat=4)):
        for table in TRANSITIONS.values():
            if after := table.get(phase_of(flags)):
                assert phase_of(flags_for(after, flags)) is after


@pytest.mark.parametrize(
    ("events", "flags"),
    [
        ("STOP", Flags(stopped=True, stopping=True)),
        ("STOP HALTED", Flags(stopped=True)),
        ("STOP START", Flags(stopping=True)),
        ("STOP HALTED START", Flags()),
        ("STOP HALTED PAUSE", Flags(stopped=True)),
        ("STOP HALTED RESUME", Flags(stopped=True)),
        ("PAUSE START", Flags(paused=True)),
        ("PAUSE STOP HALTED START", Flags()),
        ("PAUSE RESTART RESUME", Flags(stopping=True)),
        ("PAUSE RESTART HALTED", Flags(paused=True)),
        ("STOP HALTED DELETE START", Flags(stopped=True, deleting=True)),
        ("PAUSE DELETE RESUME", Flags(paused=True, deleting=True)),
    ],
)
def test_transitions_write_the_stored_flags(events, flags):
    state = rules.create_volume(State(), "dev", 1)
    for event in events.split():
        state = rules.transition(state, "dev", Transition[event])
    assert state.spec("dev").flags == flags
    assert state.spec("dev").runs == (flags == Flags())
