"""Statistics of a measurement. Pure."""

from collections.abc import Sequence
from math import ceil
from statistics import median
from typing import Final

PERCENTILES: Final = (50, 95, 99)
"""Of the latency of transactions."""


def percentile(values: Sequence[float], percent: int) -> float:
    """The smallest of the values that at least `percent` % of them do not exceed."""
    return sorted(values)[ceil(len(values) * percent / 100) - 1]


def spread(values: Sequence[float], digits: int = 2) -> str:
    """The median, and the range if there are several values."""
    text = f"{median(values):,.{digits}f}"
    return f"{text} ({min(values):,.{digits}f} to {max(values):,.{digits}f})" if len(values) > 1 else text


def verdict(ratios: Sequence[float], goal: float) -> str:
    """A goal is met only if there are several rounds, and each of them reaches it."""
    if max(ratios) < goal:
        return f"{goal:g} missed"
    return f"{goal:g} met" if len(ratios) > 1 and min(ratios) >= goal else f"{goal:g} unclear"


def verdict_below(values: Sequence[float], goal: float, unit: str) -> str:
    """Like `verdict`, for a goal that must not be exceeded."""
    word = verdict([goal / value for value in values], 1).partition(" ")[2]
    return f"{goal:g} {unit} {word}"
