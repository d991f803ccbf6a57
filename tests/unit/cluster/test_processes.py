import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.processes import (
    RESTART_DELAY_S_MAX,
    STABLE_AFTER_S,
    Action,
    DesiredState,
    ProcessStatus,
    crashes_after_exit,
    plan_processes,
    restart_delay_s,
)

RUNNING, PAUSED, KILLED = DesiredState.RUNNING, DesiredState.PAUSED, DesiredState.KILLED


@pytest.mark.parametrize(
    ("why", "wanted", "pid", "paused", "restart_in_s", "expected"),
    [
        ("a missing one is started",        RUNNING, None, False, 0.0, Action.START),
        ("a crashed one waits its turn",    RUNNING, None, False, 0.1, None),
        ("a running one is left alone",     RUNNING, 7,    False, 0.0, None),
        ("a paused one goes on",            RUNNING, 7,    True,  0.0, Action.RESUME),
        ("a running one is paused",         PAUSED,  7,    False, 0.0, Action.PAUSE),
        ("once is enough",                  PAUSED,  7,    True,  0.0, None),
        ("a dead one cannot be paused",     PAUSED,  None, False, 0.0, None),
        ("a running one is killed",         KILLED,  7,    False, 0.0, Action.KILL),
        ("a paused one is killed too",      KILLED,  7,    True,  0.0, Action.KILL),
        ("a killed one stays dead",         KILLED,  None, False, 0.0, None),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_plan_of_processes(
    why: str,
    wanted: DesiredState,
    pid: int | None,
    paused: bool,
    restart_in_s: float,
    expected: Action | None,
) -> None:
    facts = ProcessStatus("s1", "storage", "az1", "", wanted, pid, paused, restart_in_s=restart_in_s)
    assert plan_processes([facts]).get("s1") == expected


@given(st.integers(1, 10_000), st.floats(0, 1, exclude_max=True))
def test_the_first_restart_is_immediate_and_the_back_off_is_bounded(crashes: int, rng: float) -> None:
    assert 0 <= restart_delay_s(crashes, rng) <= RESTART_DELAY_S_MAX
    assert (restart_delay_s(crashes, rng) == 0) is (crashes == 1)


def test_a_long_uptime_resets_the_back_off() -> None:
    assert crashes_after_exit(5, lived_s=1.0) == 6
    assert crashes_after_exit(5, lived_s=STABLE_AFTER_S) == 1
