"""What several rounds of a measurement say. Pure."""

from collections.abc import Sequence
from statistics import median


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
