"""Seeds of random tests: CI runs the first few, and `make test-long` runs the others."""

import pytest


def seeds(count: int, *, by_default: int) -> list[object]:
    """Values for `pytest.mark.parametrize`."""
    long = (pytest.param(seed, marks=pytest.mark.long) for seed in range(by_default, count))
    return [*range(by_default), *long]
