"""A pytest plugin that fits the `long` tests into CI's time.

`--changed-first` begins with the tests of the folders that have changed, and continues with the other files in an order
that changes each day, by the date of the newest commit. `--minutes` skips the tests that have not begun in that time.
"""

import hashlib
import subprocess
import time
from collections.abc import Collection
from pathlib import Path
from typing import Final

import pytest

_DATA_PATH: Final = ("cluster/", "crash_points/", "simulation/")
TESTS_OF: Final = {
    "api/": ("aws/",),
    "backup/": ("cluster/test_backup", "cluster/test_restore", "model/"),
    "control_plane/": ("machines/", "model/", "cluster/"),
    "db_instance/": (*_DATA_PATH, "readers/", "clients/"),
    "endpoints/": ("capacity/", "clients/"),
    "launcher/": ("machines/",),
    "native/": (*_DATA_PATH, "unit/"),
    "operations/": ("history/", "exact/", "cluster/test_import", "cluster/test_undo"),
    "sixfold/": ("testing/", "model/"),
    "storage_node/": _DATA_PATH,
    "volume/": _DATA_PATH,
    "volume_client/": _DATA_PATH,
}
"""By source folder: how the paths of its tests begin, below `tests/`. Each folder also has its part of `unit/`."""

_DAY_S: Final = 86_400
_began_s: Final = time.monotonic()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--changed-first", action="store_true", help="begin with the tests of changed folders")
    parser.addoption("--minutes", type=float, help="begin no test after this time")


def _git(repository: Path, *words: str) -> list[str]:
    return subprocess.check_output(["git", *words], cwd=repository, text=True).split()


def changed_files(repository: Path, newest_s: int) -> set[str]:
    """Return the files of the commits in the day before the newest one."""
    since = f"--since=@{newest_s - _DAY_S}"
    return set(_git(repository, "log", since, "--no-show-signature", "--format=", "--name-only"))


def rank(test_file: str, changed: Collection[str], day: int) -> tuple[bool, bytes]:
    """Return the key by which test files are sorted."""
    folders = {path.partition("/")[0] + "/" for path in changed}
    prefixes = tuple(
        f"tests/{prefix}" for folder in folders for prefix in (f"unit/{folder}", *TESTS_OF.get(folder, ()))
    )
    is_affected = test_file in changed or test_file.startswith(prefixes)
    return not is_affected, hashlib.sha256(f"{day} {test_file}".encode()).digest()


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("changed_first"):
        newest_s = int(*_git(config.rootpath, "log", "-1", "--no-show-signature", "--format=%ct"))
        changed, day = changed_files(config.rootpath, newest_s), newest_s // _DAY_S
        ranks = {file: rank(file, changed, day) for file in {item.location[0] for item in items}}
        items.sort(key=lambda item: ranks[item.location[0]])


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    minutes = item.config.getoption("minutes")
    if minutes is not None and time.monotonic() - _began_s >= 60 * minutes:
        pytest.skip(f"the {minutes:g} minutes have passed")
