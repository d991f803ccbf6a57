"""Which segment a read is sent to."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from volume.ids import Lsn
from volume.quorum_set import Member
from volume_client.reading.read_plan import (
    HEDGE_AFTER_MAX_S,
    HEDGE_AFTER_MIN_S,
    Latencies,
    ReadCandidate,
    best_segments,
    hedge_after,
    preferred_segments,
    read_order,
    weight_of,
)


def _candidates(scl: list[int], away: str = "") -> list[ReadCandidate]:
    return [
        ReadCandidate(
            Member(slot, f"n{slot}", f"n{slot}:1", f"az{slot // 2}"), str(slot) not in away, Lsn(each)
        )
        for slot, each in enumerate(scl)
    ]


_EVEN = {f"n{slot}": 0.002 for slot in range(6)}


@pytest.mark.parametrize(
    ("why", "scl", "away", "expected", "own_az", "order"),
    [
        ("nearest first, then by slot", [9] * 6, "", {}, "az1", "230145"),
        ("quickest first in one AZ", [9] * 6, "", {"n2": 0.0025}, "az1", "320145"),
        ("a near one that is slow loses", [9] * 6, "", {"n2": 0.009, "n3": 0.008}, "az1", "014532"),
        ("a near one a little slower does not", [9] * 6, "", {"n2": 0.0029, "n3": 0.0029}, "az1", "230145"),
        ("those behind come last", [9, 9, 4, 9, 9, 9], "", {}, "az1", "301452"),
        ("behind is below, not at", [5, 4, 5, 5, 4, 5], "", {}, "az1", "230514"),
        ("those away come after those connected", [9] * 6, "23", {}, "az1", "014523"),
        ("complete and away before connected and behind", [9, 9, 4, 9, 9, 9], "3", {}, "az1", "014532"),
        ("nobody is complete: all are asked", [0] * 6, "", {}, "az0", "012345"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_read_order(
    why: str, scl: list[int], away: str, expected: dict[str, float], own_az: str, order: str
) -> None:
    asked = read_order(_candidates(scl, away), Lsn(5), own_az, {**_EVEN, **expected})
    assert "".join(str(each.member.slot) for each in asked) == order


@given(st.lists(st.integers(0, 9), min_size=6, max_size=6), st.integers(0, 9), st.sets(st.integers(0, 5)))
def test_everyone_is_asked_once_and_the_complete_ones_first(
    scl: list[int], required: int, slots: set[int]
) -> None:
    candidates = [each for each in _candidates(scl) if each.member.slot in slots]
    asked = read_order(candidates, Lsn(required), "az1", _EVEN)
    assert sorted(asked) == sorted(candidates)
    behind = [each.scl < required for each in asked]
    assert behind == sorted(behind)


@given(st.lists(st.floats(0.001, 10), min_size=1, max_size=20))
def test_a_latency_is_a_mean_that_leans_to_the_new(seen: list[float]) -> None:
    latencies = Latencies()
    by_hand = seen[0]
    for seconds in seen:
        latencies.observe("n", seconds, now_s=5.0)
        by_hand = 0.9 * by_hand + 0.1 * seconds
    assert latencies.of("n", 5.0) == pytest.approx(by_hand)
    assert latencies.recent("n", 6.0, within_s=2.0) == pytest.approx(by_hand)
    assert latencies.recent("n", 8.0, within_s=2.0) == 0.0


def test_a_node_that_was_slow_once_is_tried_again_after_a_while() -> None:
    latencies = Latencies()
    latencies.observe("n0", 0.5, now_s=0.0)

    def first(now_s: float) -> str:
        latencies.observe("n1", 0.002, now_s)  # the other one is read from meanwhile
        expected = {node: latencies.of(node, now_s) for node in ("n0", "n1")}
        return read_order(_candidates([5, 5]), Lsn(5), "az0", expected)[0].member.node

    assert first(1.0) == "n1"
    assert first(40.0) == "n0"


@pytest.mark.parametrize(
    ("why", "usual_s", "pages", "asked_before", "after_s"),
    [
        ("four times the usual", 0.05, 1, 0, 0.2),
        ("a moment at least", 0.001, 1, 0, HEDGE_AFTER_MIN_S),
        ("twice the time for each further one", 0.001, 1, 2, 4 * HEDGE_AFTER_MIN_S),
        ("many pages take longer", 0.002, 80, 0, 0.08),
        ("but not much on a quick node", 0.0001, 256, 0, 2 * HEDGE_AFTER_MIN_S),
        ("never longer than this", 3.0, 1, 0, HEDGE_AFTER_MAX_S),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_time_until_a_second_segment_is_asked(
    why: str, usual_s: float, pages: int, asked_before: int, after_s: float
) -> None:
    assert hedge_after(usual_s, weight_of(pages), asked_before) == pytest.approx(after_s)


@pytest.mark.parametrize(
    ("why", "scl", "away", "usual_s", "slots"),
    [
        ("both near ones", [9] * 6, "", {"n2": 0.003}, [2, 3]),
        ("not a slow one", [9] * 6, "", {"n2": 0.01}, [3]),
        ("not one that lacks log, or is unreachable", [9, 9, 4, 9, 9, 9], "3", {}, []),
    ],
)
def test_preferred_segments(why: str, scl: list[int], away: str, usual_s: dict, slots: list[int]) -> None:
    costs = best_segments(_candidates(scl, away), Lsn(5), "az1", _EVEN | usual_s)
    assert [member.slot for member in preferred_segments(costs, "az1")] == slots, why
