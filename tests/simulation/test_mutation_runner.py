"""The injected bugs still fit the code, and the runner counts only bugs that a checker has detected."""

import multiprocessing
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from types import SimpleNamespace

import pytest

import volume.quorum
from storage_node.segment.chain import Chain
from tests.simulation.all_bugs import ALL_BUGS
from tests.simulation.mutation_runner import Simulate, evaluate, remembered
from tests.simulation.patches import Bug, StalePatch, applied
from tests.simulation.simulation import simulate
from tests.simulation.world import World

_ALL = {bug.__name__: bug for bug in ALL_BUGS}


@pytest.mark.parametrize("name", _ALL)
def test_the_patch_fits_the_code(name: str) -> None:
    with applied(_ALL[name]):
        pass


def test_seeds_are_remembered_only_for_bugs_that_exist() -> None:
    assert not remembered().keys() - _ALL.keys(), "take them out of caught_by.json"


def _moved_method() -> None:
    Chain.flush = lambda self: None


def _moved_constant() -> None:
    volume.quorum.LEASE_S = 0


def _moved_class() -> None:
    from volume.quorum import Chain  # noqa: F401


def _other_parameters() -> None:
    Chain.check_writer = lambda self: None


def _renamed_attribute() -> None:
    Chain.check_writer = lambda self, epoch: self.no_such_attribute


def _no_change() -> None:
    pass


@pytest.mark.parametrize(
    ("bug", "reason"),
    [
        (_moved_method, "Chain has no flush"),
        (_moved_constant, "quorum has no LEASE_S"),
        (_moved_class, "ImportError"),
        (_other_parameters, "other parameters"),
        (_renamed_attribute, "has no no_such_attribute"),
        (_no_change, "changes nothing"),
    ],
)
def test_a_stale_patch_is_refused_and_undone(bug: Bug, reason: str) -> None:
    before = dict(vars(Chain)), dict(vars(volume.quorum))
    with pytest.raises(StalePatch, match=reason), applied(bug):
        pass
    assert (vars(Chain), vars(volume.quorum)) == before


def _small_quorum() -> None:
    volume.quorum.WRITE_QUORUM = 3


def _crashes_in_a_node() -> None:
    Chain.check_writer = lambda self, epoch: self.layers


def _notices_from_seed_three(seed: int) -> None:
    assert seed < 3 or volume.quorum.WRITE_QUORUM == 4


def _drops_one_interruption(seed: int) -> None:
    World.newest = SimpleNamespace(unexpected_errors=lambda: ["AttributeError: layers"])
    give_up_s = time.process_time() + 5
    with suppress(SystemExit):
        while time.process_time() < give_up_s:
            sum(range(10_000))
    while time.process_time() < give_up_s:
        sum(range(10_000))


def _always_fails(seed: int) -> None:
    raise AssertionError


@pytest.fixture(scope="module")
def worker() -> Iterator[ProcessPoolExecutor]:
    """The runner forks, so it needs a process without the threads of other tests."""
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("spawn")) as pool:
        yield pool


@pytest.mark.parametrize(
    ("bug", "run", "seeds", "first", "expected"),
    [
        (_small_quorum, _notices_from_seed_three, 4, 1, ("caught", 3)),
        (_small_quorum, _notices_from_seed_three, 4, 9, ("caught", 9)),
        (_small_quorum, _notices_from_seed_three, 2, 1, ("NOT CAUGHT", 0)),
        (_small_quorum, _always_fails, 1, 1, ("ERROR", 1)),
        (_moved_method, _always_fails, 1, 1, ("ERROR", 0)),
        (_small_quorum, _drops_one_interruption, 1, 1, ("ERROR", 1)),
        pytest.param(_crashes_in_a_node, simulate, 1, 1, ("ERROR", 1), marks=pytest.mark.long),
    ],
)
def test_verdicts(
    worker: ProcessPoolExecutor, bug: Bug, run: Simulate, seeds: int, first: int, expected: tuple[str, int]
) -> None:
    verdict = worker.submit(evaluate, bug, run, seeds, first).result()
    assert (verdict.kind, verdict.seed) == expected, verdict.reason
