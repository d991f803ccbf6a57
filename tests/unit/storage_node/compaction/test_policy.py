"""When a step of compaction runs, how much of a core it gets, and when writers slow down."""

import pytest

from storage_node.compaction.planning import Plan
from storage_node.compaction.policy import (
    is_due,
    paid_part,
    share_for,
    sleep_after,
    throttle_level,
    urgency_of,
)


@pytest.mark.parametrize(
    ("why", "log_came", "pages_read", "deltas", "rest_ms"),
    [
        ("a tenth of a core when nobody asks for anything", False, 0, 0, 9),
        ("longest while only log arrives", True, 0, 31, 150),
        ("thirty milliseconds for a few reads, which its result speeds up", True, 2, 0, 30),
        ("longer during a scan", False, 256, 0, 50),
        ("whether log comes or not", True, 256, 0, 50),
        ("a hundredth of a core under sustained load", True, 0, 32, 99),
        ("more as the backlog grows", True, 0, 112, 9),
        ("not at all when it falls behind", True, 2, 192, 0),
        ("half the time for a scan when it falls behind", True, 256, 99_000, 1),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_compaction_sleeps_after_a_millisecond_of_work(why, log_came, pages_read, deltas, rest_ms):
    share = share_for(urgency_of(deltas, 0, 0))
    assert sleep_after(0.001, share, log_came=log_came, pages_read=pages_read) == pytest.approx(
        rest_ms / 1000
    )


@pytest.mark.parametrize(
    ("due", "full_speed", "limit"),
    [
        ((32, 0, 0), (192, 0, 0), (442, 0, 0)),
        ((0, 0.4, 0), (0, 0.8, 0), (0, 1, 0)),
        ((0, 0, 0.5), (0, 0, 1), (0, 0, 9)),
    ],
    ids=["deltas", "state", "budget"],
)
def test_each_bound_takes_the_whole_node_before_it_slows_writers_down(due, full_speed, limit):
    urgencies = [urgency_of(*each) for each in ((0, 0, 0), due, full_speed, limit)]
    assert list(map(share_for, urgencies)) == pytest.approx([0, 0.01, 1, 1])
    assert list(map(throttle_level, urgencies)) == [0, 0, 0, 250]


def test_an_overdue_step_gets_a_small_share():
    assert [share_for(urgency, is_overdue=True) for urgency in (-1, 0, 1)] == [0.04, 0.04, 1]


@pytest.mark.parametrize(
    ("step", "urgency", "extra_reads", "lookups", "is_idle", "expected"),
    [
        (Plan("images", ()), -0.1, 99, 0, False, False),
        (Plan("images", ()), -0.1, 99, 1024, False, True),
        (Plan("images", ()), 0, 0, 0, False, True),
        (Plan("images", ()), -0.1, 0, 0, True, True),
        (Plan("images", (), only_if_read=True), 1, 99, 0, True, False),
        (Plan("images", (), only_if_read=True), -0.1, 100, 0, False, True),
        (Plan("merge", ()), -0.1, 0, 0, False, True),
    ],
)
def test_when_a_step_of_100_requests_is_due(step, urgency, extra_reads, lookups, is_idle, expected):
    assert is_due(step, urgency, paid_part(extra_reads, lookups, 100), is_idle=is_idle) == expected
