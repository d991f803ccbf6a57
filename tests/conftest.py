"""How the suite runs: the order of files, their spread over processes, and the settings of Hypothesis."""

import gc
import os
from typing import Any, Final

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler import LoadFileScheduling

_CLIENTS: Final = "tests/clients/"
_AWS: Final = "tests/aws/"
_SLOW_FIRST: Final = ("tests/testing/", "tests/cluster/", _CLIENTS, "tests/simulation/")

# As in a service. Otherwise gRPC starts its threads again in each fork, and may crash it.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# On a busy machine any example may be slow, and that is no failure.
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start slow folders first, and large files within them. Then short files fill the end, and no process idles."""

    def place(item: pytest.Item) -> tuple[list[bool], int]:
        return [not item.nodeid.startswith(folder) for folder in _SLOW_FIRST], -item.path.stat().st_size

    items.sort(key=place)


def pytest_collection_finish() -> None:
    gc.freeze()  # otherwise each full garbage collection walks through all modules and tests


class _ClientsTogether(LoadFileScheduling):
    """One process runs all tests of clients, so their shared cluster starts only once. So it is with tests/aws."""

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(_AWS) and "terraform" not in nodeid.partition("::")[0]:
            return _AWS
        return _CLIENTS if nodeid.startswith(_CLIENTS) else super()._split_scope(nodeid)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> LoadFileScheduling | None:
    return _ClientsTogether(config, log) if config.getoption("dist") == "loadfile" else None
