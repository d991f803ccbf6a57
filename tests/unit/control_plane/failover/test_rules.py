"""Which instance is promoted, and when none is."""

from dataclasses import replace

import pytest

from cluster.writer_term import WriterTerm
from control_plane.failover.rules import (
    PAUSE_S_MAX,
    AddInstance,
    Candidate,
    Liveness,
    NoChange,
    Promote,
    consecutive_failures,
    decide,
    pause_s,
    promotion_order,
)

_LOST, _UNKNOWN = Liveness.LOST, Liveness.UNKNOWN
_NOW_S = 1000.0


@pytest.mark.parametrize(
    ("why", "readers", "expected"),
    [
        ("lowest tier first", [("a", 1, 4, 0), ("b", 0, 2, 9)], ["b", "a"]),
        ("then the larger one", [("a", 1, 4, 0), ("b", 1, 8, 9)], ["b", "a"]),
        ("then the least lag", [("a", 1, 4, 9), ("b", 1, 4, 0)], ["b", "a"]),
        ("then by name", [("b", 1, 4, 0), ("a", 1, 4, 0)], ["a", "b"]),
        ("nobody is there", [], []),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_promotion_order(why: str, readers: list[tuple[str, int, int, int]], expected: list[str]) -> None:
    order = promotion_order(
        Candidate(id, tier=tier, cpus=cpus, lag_bytes=lag) for id, tier, cpus, lag in readers
    )
    assert [each.id for each in order] == expected


def test_only_healthy_instances_are_promoted() -> None:
    order = promotion_order([Candidate("a", _LOST), Candidate("b", _UNKNOWN), Candidate("c")])
    assert [each.id for each in order] == ["c"]


def _wrote(*writers: tuple[str, float, float | None]) -> list[WriterTerm]:
    """Build a history for `decide` from (writer, when its predecessor was lost, when it first served), oldest
    first.
    """
    return [
        WriterTerm(term, writer, "", lost_at_s, served_at_s)
        for term, (writer, lost_at_s, served_at_s) in enumerate(writers, 1)
    ][::-1]


_STEADY = _wrote(("db1", 0.0, 1.0))


@pytest.mark.parametrize(
    ("why", "history", "instances", "expected"),
    [
        (
            "the first writer need not answer yet",
            [],
            [Candidate("db2"), Candidate("db1", _UNKNOWN)],
            Promote("db1", "the first writer"),
        ),
        ("a writer that is well stays", _STEADY, [Candidate("db1"), Candidate("db2", tier=0)], NoChange()),
        (
            "one that was not seen yet stays",
            _STEADY,
            [Candidate("db1", _UNKNOWN), Candidate("db2")],
            NoChange(),
        ),
        (
            "a lost one is followed by a reader",
            _STEADY,
            [Candidate("db1", _LOST, why="killed", lost_s=0.5), Candidate("db2")],
            Promote("db2", "db1: killed", 0.5),
        ),
        (
            "readers that may be well are waited for",
            _STEADY,
            [Candidate("db1", _LOST, why="killed"), Candidate("db2", _UNKNOWN)],
            NoChange("db1: killed; the others have not answered yet"),
        ),
        (
            "without any reader it is awaited itself",
            _STEADY,
            [Candidate("db1", _LOST, why="killed"), Candidate("db2", _LOST)],
            Promote("db1", "db1: killed"),
        ),
        (
            "and not again and again",
            _wrote(("db1", 0.0, 1.0), ("db1", 999.0, None)),
            [Candidate("db1", _LOST, why="killed")],
            NoChange("no instance can be promoted to writer; db1: killed"),
        ),
        (
            "what operators have ended does not come back",
            _STEADY,
            [Candidate("db1", _LOST, why="killed", returns=False), Candidate("db2", _LOST, returns=False)],
            AddInstance("db1: killed"),
        ),
        (
            "one that was removed is lost",
            _STEADY,
            [Candidate("db2")],
            Promote("db2", "db1: it was removed"),
        ),
        ("there is no instance at all", _STEADY, [], NoChange("there is no instance")),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_decisions(
    why: str,
    history: list[WriterTerm],
    instances: list[Candidate],
    expected: Promote | AddInstance | NoChange,
) -> None:
    assert decide(history, instances, _NOW_S) == expected


def test_a_crash_loop_slows_down() -> None:
    """Writers that fail at once are replaced immediately only a few times. Then the back-off grows."""
    loop = _wrote(("db1", 0.0, 1.0), ("db2", 997.0, None), ("db1", 998.0, None), ("db2", 999.0, None))
    lost = [Candidate("db1"), Candidate("db2", _LOST, why="killed", lost_s=0.5)]
    decision = decide(loop, lost, _NOW_S)
    assert isinstance(decision, NoChange)
    assert decision.why.startswith("3 writers failed in a row, most recently db2: killed")
    later = [lost[0], Candidate("db2", _LOST, why="killed", lost_s=1.0)]
    assert decide(loop, later, _NOW_S) == Promote("db1", "db2: killed", 1.0)


def test_a_writer_that_served_for_long_is_not_a_failed_start() -> None:
    history = _wrote(("db1", 0.0, 1.0), ("db2", 100.0, 101.0), ("db1", 150.0, None), ("db2", 151.0, 152.0))
    assert consecutive_failures(history, lost_at_s=155.0) == 2
    assert consecutive_failures(history, lost_at_s=500.0) == 0


def test_a_switchover_is_not_a_failed_start() -> None:
    history = _wrote(("db1", 0.0, 1.0), ("db2", 2.0, 3.0), ("db1", 4.0, 5.0), ("db2", 6.0, 7.0))
    assert consecutive_failures(history, lost_at_s=8.0) == 4
    assert consecutive_failures([replace(each, planned=True) for each in history], lost_at_s=8.0) == 1


def test_the_back_off_grows_and_is_bounded() -> None:
    pauses = [pause_s(failures) for failures in range(50)]
    assert pauses == sorted(pauses)
    assert pauses[:3] == [0.0, 0.0, 0.0]
    assert pauses[-1] == PAUSE_S_MAX
