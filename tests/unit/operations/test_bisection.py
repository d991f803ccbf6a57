"""The search for the commit that changed an answer."""

from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from operations.errors import CommandFailed
from operations.history.bisection import Bisection, Change, Commit
from operations.history.search import searchable_from

_DAY_US = 86_400_000_000


def _search(states: list[tuple[int, Commit, str]]) -> Bisection[str]:
    """Each state has the time from which it is current, its last commit, and its answer."""

    def state_at(time_us: int) -> tuple[int, Commit, str]:
        return next(each for each in reversed(states) if each[0] <= time_us)

    return Bisection(lambda time_us: state_at(time_us)[1], lambda time_us: state_at(time_us)[2])


def _history(*answers: tuple[int, str]) -> Bisection[str]:
    return _search([(time_us, Commit(lsn, time_us), answer) for lsn, (time_us, answer) in enumerate(answers)])


@given(st.lists(st.integers(1, 3) | st.integers(1, _DAY_US), min_size=2), st.data())
def test_the_neighbouring_commits_are_found(gaps: list[int], data: st.DataObject) -> None:
    times = list(accumulate(gaps))
    bad = data.draw(st.integers(1, len(times) - 1))
    answers = [(time_us, "old" if index < bad else "new") for index, time_us in enumerate(times)]
    expected = Change("old", times[bad - 1], "new", times[bad])
    assert _history(*answers).between(times[0], times[-1] + 5) == expected
    latest = _history(*answers).latest(times[0], times[-1] + 5)
    assert expected.old_us <= latest.old_us < latest.new_us == expected.new_us


def test_a_million_commits_need_about_twenty_clones() -> None:
    asked = []

    def answer_at(time_us: int) -> bool:
        asked.append(time_us)
        return time_us >= 86_400_000

    search = Bisection(lambda time_us: Commit(0, time_us // 86_400 * 86_400), answer_at)
    assert search.between(0, _DAY_US).new_us == 86_400_000
    assert len(asked) <= 23


def test_looking_back_finds_a_row_that_came_and_went() -> None:
    answers = ((0, "no"), (_DAY_US // 2, "yes"), (_DAY_US - 1_000_000_000, "no"))
    assert _history(*answers).between(0, _DAY_US) is None
    assert _history(*answers).latest(0, _DAY_US).new_us == answers[2][0]
    assert _history((0, "no")).latest(0, _DAY_US) is None


def test_a_backtrack_is_found_at_its_own_time() -> None:
    first = Commit(1, 10)
    search = _search([(10, first, "a"), (500, Commit(2, 500), "b"), (900, first, "a")])
    assert search.between(600, 1000) == Change("b", 600, "a", 900)


@pytest.mark.parametrize(("earliest_us", "why"), [(0, "not known yet"), (5_000_000, "its history begins at")])
def test_a_search_without_history_is_refused_instead_of_finding_no_change(earliest_us, why):
    with pytest.raises(CommandFailed, match=why):
        searchable_from("main", earliest_us, 5_000_000)
