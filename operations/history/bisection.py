"""Searches a history for the commit from which a query has its last answer. Pure."""

from collections.abc import Callable, Hashable
from typing import Final, Generic, NamedTuple, TypeVar

A = TypeVar("A", bound=Hashable)

_FIRST_STEP_US: Final = 15_000_000
_STEP_FACTOR: Final = 4


class Commit(NamedTuple):
    """A commit of a volume."""

    lsn: int
    time_us: int


class Change(NamedTuple, Generic[A]):
    """Two neighbouring states with different answers."""

    old: A
    old_us: int
    new: A
    new_us: int


class Bisection(Generic[A]):
    """One search. It asks for each commit's answer at most once, because an answer costs a clone."""

    def __init__(self, commit_at: Callable[[int], Commit], answer_at: Callable[[int], A]) -> None:
        self._commit_at, self._answer_at = commit_at, answer_at
        self._answers: dict[Commit, A] = {}

    def state_at(self, time_us: int) -> tuple[Commit, A]:
        commit = self._commit_at(time_us)
        if commit not in self._answers:
            self._answers[commit] = self._answer_at(time_us)
        return commit, self._answers[commit]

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
        high_us, step_us = until_us, _FIRST_STEP_US
        while True:
            low_us = max(earliest_us, until_us - step_us)
            if (change := self.between(low_us, high_us)) or low_us == earliest_us:
                return change
            high_us, step_us = low_us, step_us * _STEP_FACTOR


def _begin_of(commit: Commit, after_us: int, seen_us: int) -> int:
    """Return since when the commit is the current state. After a backtrack, an old commit is current again."""
    return commit.time_us if after_us < commit.time_us <= seen_us else seen_us
