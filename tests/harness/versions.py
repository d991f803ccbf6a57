"""Marks for the tests that run with several versions of an engine."""

import pytest

from cluster.engines.software import DEFAULT_SERIES


def by_version(*versions: str) -> list[object]:
    """Values for `pytest.mark.parametrize`: an engine's default version is `long`, and the others are `nightly`."""
    return [
        pytest.param(
            version, marks=pytest.mark.long if version in DEFAULT_SERIES.values() else pytest.mark.nightly
        )
        for version in versions
    ]
