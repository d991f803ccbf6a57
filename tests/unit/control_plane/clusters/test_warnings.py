"""Processes repeat their warnings in every report, and the event log gets each one once."""

from control_plane.state.event_log import EVENTS_KEPT, warnings_in, with_process_warnings, with_warning
from control_plane.state.state import State


def test_a_warning_is_added_once_even_after_it_has_left_the_log() -> None:
    reported = [("db1", 1.0, "killed")] * 2
    state = with_process_warnings(State(), reported)
    assert [each.message for each in warnings_in(state)] == ["killed"]
    assert with_process_warnings(state, reported) is state
    for number in range(EVENTS_KEPT):
        state = with_warning(state, "main", 2.0 + number, "another")
    assert with_process_warnings(state, reported) is state
