"""Runs PostgreSQL's scenarios for `python -m tests.exact`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

from tests.exact import postgres_scenarios as scenarios


@contextmanager
def _history(folder: Path) -> Iterator[Callable[[int], None]]:
    with scenarios.deployment(folder) as cluster:
        yield partial(scenarios.history, cluster)


@contextmanager
def _upgrade(folder: Path) -> Iterator[Callable[[int], None]]:
    yield lambda seed: scenarios.upgrade(Path(mkdtemp(dir=folder)), range(3 * seed, 3 * seed + 3))


SCENARIOS: Final = {"history": _history, "upgrade": _upgrade}
