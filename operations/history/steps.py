"""Finds the largest steps of an answer that is a number, and has changed several times. Pure.

Each answer costs a clone, so the search is not exhaustive: it keeps halving the span over which the number has moved
furthest. It misses a step that others cancel within every span that it has seen.
"""

from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Final

from operations.history.bisection import Bisection, Change
from operations.history.engine import Answer

STEPS_MAX: Final = 3
SPLITS_MAX: Final = 40

_GRADUAL_SPLITS_MAX: Final = 10
"""The search ends once it has split this many spans without coming closer to one large step."""
_LARGE_SHARE: Final = Decimal("0.75")
_DECREASE_WEIGHT: Final = 4
"""Decreases are followed first, because growth hides a part of each."""
_EXPONENT_MAX: Final = 1000


def number_in(answer: Answer) -> Decimal | None:
    """Return the first value of the only row, if it is a number. An error, no row and NULL count as 0."""
    if len(answer.rows) > 1:
        return None
    with suppress(InvalidOperation):
        text = next((value for row in answer.rows for value in row), None)
        number = Decimal(0 if text is None else text)
        if number.is_finite() and abs(number.adjusted()) < _EXPONENT_MAX:
            return number
    return None


def size_of(change: Change[Answer]) -> Decimal:
    """Return by how much the number has grown, or 0 unless both answers are numbers."""
    old, new = number_in(change.old), number_in(change.new)
    return Decimal(0) if old is None or new is None else new - old


def largest_steps(search: Bisection[Answer], last: Change[Answer]) -> list[Change[Answer]]:
    """Return steps that are larger than the last one, between the times that the search has seen. The largest is first."""
    spans = [each for each in search.spans() if each.new_us < last.new_us]
    steps: list[Change[Answer]] = []
    splits = gradual = 0
    while splits < SPLITS_MAX and gradual < _GRADUAL_SPLITS_MAX:
        if not (spans := [each for each in spans if each in _largest([*steps, each], last)]):
            break
        spans.remove(span := max(spans, key=_priority))
        parts = search.split(span)
        if len(parts) == 1:
            steps = _largest([*steps, *parts], last)
            continue
        spans += parts
        splits += 1
        gradual += all(size_of(each) / size_of(span) < _LARGE_SHARE for each in parts)
    return steps


def _priority(span: Change[Answer]) -> Decimal:
    return max(size_of(span), -size_of(span) * _DECREASE_WEIGHT)


def _largest(steps: Iterable[Change[Answer]], last: Change[Answer]) -> list[Change[Answer]]:
    """Keep the largest of those that are larger than the last one, and always the largest decrease among them."""
    larger = [each for each in steps if abs(size_of(each)) > abs(size_of(last))]
    larger.sort(key=lambda it: (abs(size_of(it)), it.new_us), reverse=True)
    decrease = next((each for each in larger if size_of(each) < 0), None)
    return [each for rank, each in enumerate(larger) if rank < STEPS_MAX or each == decrease]
