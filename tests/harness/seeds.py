"""A pytest plugin for random tests. One with `@pytest.mark.seeds(4)` gets the argument `seed`, from 0 to 3.

`--seeds FIRST-LAST` replaces those. `make sim NAME=tests` tries new ones for ten minutes.
"""

import pytest


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if not (marker := metafunc.definition.get_closest_marker("seeds")):
        return
    seeds = range(*marker.args)
    if chosen := metafunc.config.getoption("seeds"):
        first, _, last = chosen.partition("-")
        seeds = range(int(first), int(last) + 1) if last else range(int(first))
    metafunc.parametrize("seed", seeds)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """With a time limit, every test gets a seed before any gets the next one."""
    if config.getoption("seeds") and config.getoption("minutes") is not None:
        items.sort(key=lambda item: item.callspec.params["seed"] if item.get_closest_marker("seeds") else 0)
