"""Statistics of a measurement. Pure."""

from collections.abc import Sequence
from math import ceil
from statistics import median
from typing import Final

PERCENTILES: Final = (50, 95, 99)
"""The percentiles of transaction latency that are reported."""


def percentile(values: Sequence[float], percent: int) -> float:
    """Return the smallest of the values that at least `percent` % of them do not exceed."""
    return sorted(values)[ceil(len(values) * percent / 100) - 1]


def spread(values: Sequence[float], digits: int = 2) -> str:
    """Format the median, and the range if there are several values."""
    text = f"{median(values):,.{digits}f}"
    return f"{text} ({min(values):,.{digits}f} to {max(values):,.{digits}f})" if len(values) > 1 else text
