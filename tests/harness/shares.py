"""A pytest plugin that divides the `long` tests into shares of similar cost. CI runs one share for each commit."""

import subprocess
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import pytest

SHARES: Final = 32

_SANITIZERS: Final = "tests/unit/runtime/test_fast_path_sanitizers.py"

# The costs are estimates, relative to each other. Measured durations would be outdated with the next test.
_SETUP_COST, _TEST_COST, _UNIT_TEST_COST = 70, 30, 1


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--share",
        type=int,
        choices=range(1, SHARES + 1),
        metavar="N",
        help=f"run share N (1 to {SHARES}) of the selected tests, and the sanitizers",
    )


@pytest.hookimpl(trylast=True)  # after the selection by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not (number := config.getoption("share")):
        return
    always = [item for item in items if _is_in_every_share(item.nodeid)]
    others = [item for item in items if item not in always]
    share = divide(_groups(others))[number - 1]
    config.hook.pytest_deselected(items=[item for item in others if item.nodeid not in share])
    items[:] = [*always, *(item for item in others if item.nodeid in share)]


def _is_in_every_share(test: str) -> bool:
    return test.startswith(_SANITIZERS) and "newest_python" not in test  # .ci/test-wheel runs that one


def divide(groups: Iterable[list[str]]) -> list[set[str]]:
    """Give each group of test ids to the cheapest share so far.

    Neighbours in a file tend to be equally slow, and this order sends them to different shares.
    """
    shares, costs = [set() for _ in range(SHARES)], [0] * SHARES
    for group in sorted(groups, key=lambda it: (-_cost(it), it)):
        cheapest = costs.index(min(costs))
        shares[cheapest].update(group)
        costs[cheapest] += _cost(group)
    return shares


def _cost(group: list[str]) -> int:
    if group[0].startswith("tests/unit/"):
        return _UNIT_TEST_COST * len(group)
    return _SETUP_COST + _TEST_COST * len(group)


def _groups(items: list[pytest.Item]) -> list[list[str]]:
    """Tests that use a module's fixtures with the same parameters stay together, so that their deployment starts once."""
    groups = defaultdict(list)
    for item in items:
        fixtures = item._fixtureinfo.name2fixturedefs
        shared = sorted(name for name, found in fixtures.items() if found[-1].scope in ("module", "class"))
        given = item.callspec.params if hasattr(item, "callspec") else {}
        parameters = (repr(given[name]) for name in shared if name in given)
        groups[(item.path, *parameters) if shared else item].append(item.nodeid)
    return list(groups.values())


def share_of_commit(repository: Path) -> int:
    """The author date of HEAD chooses, so a commit keeps its share when it is amended or rebased."""
    date_s = subprocess.check_output(
        ["git", "log", "-1", "--no-show-signature", "--format=%at"], cwd=repository
    )
    return int(date_s) % SHARES + 1


if __name__ == "__main__":
    print(share_of_commit(Path.cwd()))
