"""Which reader may restart on a new read snapshot."""

import pytest

from control_plane.failover.restart_turns import next_turn
from control_plane.state.models.core import InstanceReport

_OK = InstanceReport(serves=True)
_LARGE = InstanceReport(serves=True, is_large=True)
_STOPPED = InstanceReport(serves=True, is_large=True, awaits_restart="a schema change")


@pytest.mark.parametrize(
    ("a", "b", "current", "expected"),
    [
        (_STOPPED, _STOPPED, "", "a"),
        (_STOPPED, _STOPPED, "b", "b"),
        (InstanceReport(state_kind="opening"), _STOPPED, "a", ""),
        (_OK, _STOPPED, "a", "b"),
        (None, _STOPPED, "", "b"),
        (InstanceReport(state_kind="skips load"), _STOPPED, "", "b"),
        (_OK, _LARGE, "", "b"),
        (None, _LARGE, "", ""),
    ],
)
def test_one_reader_has_the_turn(a, b, current, expected):
    assert next_turn({"writer": _OK, "a": a, "b": b}, current) == expected
