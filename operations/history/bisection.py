"""Searches a history for the commit from which a query has its last answer. Pure."""

from collections.abc import Callable, Hashable, Iterator
from itertools import pairwise, starmap
from typing import Final, Generic, NamedTuple, TypeVar

A = TypeVar("A", bound=Hashable)

_FIRST_STEP_US: Final = 15_000_000
_STEP_FACTOR: Final = 4


class Commit(NamedTuple):
    """A commit of a volume."""

    lsn: int
    time_us: int


class Change(NamedTuple, Generic[A]):
    """Two states and their answers. In a step, they are neighbours, and the answers differ."""

    old: A
    old_us: int
    new: A
    new_us: int


class Bisection(Generic[A]):
    """One search. It asks for each commit's answer at most once, because an answer costs a clone."""

    def __init__(self, commit_at: Callable[[int], Commit], answer_at: Callable[[int], A]) -> None:
        self._commit_at, self._answer_at = commit_at, answer_at
        self._answers: dict[Commit, A] = {}
        self._seen: dict[int, A] = {}

    def state_at(self, time_us: int) -> tuple[Commit, A]:
        commit = self._commit_at(time_us)
        if commit not in self._answers:
            self._answers[commit] = self._answer_at(time_us)
        self._seen[time_us] = self._answers[commit]
        return commit, self._answers[commit]

    def spans(self) -> list[Change[A]]:
        """Return the spans between the times that were asked for."""
        return [
            Change(old, old_us, new, new_us)
            for (old_us, old), (new_us, new) in pairwise(sorted(self._seen.items()))
        ]

    def split(self, span: Change[A]) -> list[Change[A]]:
        """Return two parts that each have a commit, or else the span as a step. Its ends must be different commits."""
        old, low_us, new, high_us = span
        first, high_us = self._commit_at(low_us), _begin_of(self._commit_at(high_us), low_us, high_us)
        if self._commit_at(high_us - 1) == first:
            return [Change(old, max(first.time_us, low_us), new, high_us)]
        middle_us = (low_us + high_us) // 2
        while self._commit_at(middle_us) == first:
            middle_us = (middle_us + high_us) // 2
        answer = self.state_at(middle_us)[1]
        return [Change(old, low_us, answer, middle_us), Change(answer, middle_us, new, high_us)]

    def between(self, since_us: int, until_us: int) -> Change[A] | None:
        """Return a change to the answer at `until_us`, or None if both ends have that answer."""
        last, new = self.state_at(until_us)
        before, old = self.state_at(since_us)
        if old == new:
            return None
        low_us, high_us = since_us, _begin_of(last, since_us, until_us)
        while high_us - low_us > 1:
            middle_us = (low_us + high_us) // 2
            commit, answer = self.state_at(middle_us)
            if answer == new:
                high_us = _begin_of(commit, low_us, middle_us)
            elif commit == before and self._commit_at(high_us - 1) == before:
                break  # otherwise the idle time between the last two commits would be halved down to a microsecond
            else:
                before, old, low_us = commit, answer, middle_us
        return Change(old, max(before.time_us, since_us), new, high_us)

    def latest(self, earliest_us: int, until_us: int) -> Change[A] | None:
        """Look back in growing steps, and bisect the first step that shows another answer."""
        return next(filter(None, starmap(self.between, looking_back(earliest_us, until_us))), None)


def looking_back(earliest_us: int, until_us: int) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of ever earlier and longer spans."""
    high_us, step_us = until_us, _FIRST_STEP_US
    while high_us > earliest_us:
        yield (low_us := max(earliest_us, until_us - step_us)), high_us
        high_us, step_us = low_us, step_us * _STEP_FACTOR


def _begin_of(commit: Commit, after_us: int, seen_us: int) -> int:
    """Return since when the commit is the current state. After a backtrack, an old commit is current again."""
    return commit.time_us if after_us < commit.time_us <= seen_us else seen_us
