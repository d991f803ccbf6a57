"""Fixtures for pytest. Enable them in conftest.py: `pytest_plugins = ["sixfold.testing.fixtures"]`."""

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Final

import pytest

from sixfold.testing import Cluster, temporary_cluster
from sixfold.testing.clone_pool import SPARES_MAX, ClonePool
from sixfold.testing.source_state import checkpoint

if TYPE_CHECKING:
    from sixfold.testing.aws import AwsClients

_POOLS: Final[dict[Cluster, ClonePool]] = {}
"""This is not a fixture, because an override may give `sixfold_cluster` any scope."""


@pytest.fixture(scope="session")
def sixfold_options() -> list[str]:
    """Options for `sixfold up`. Override this fixture to give some, such as ["--engine", "mysql"]."""
    return []


@pytest.fixture(scope="session")
def sixfold_engine_version() -> str | None:
    """The engine's version, such as "16". Override this fixture; with `params`, the tests run on each version."""
    return None


@pytest.fixture(scope="session")
def sixfold_cluster(sixfold_options: list[str], sixfold_engine_version: str | None) -> Iterator[Cluster]:
    """The cluster of this session, or of this xdist worker. Put the schema and shared rows here."""
    version = ["--engine-version", str(sixfold_engine_version)] if sixfold_engine_version else []
    with temporary_cluster(*version, *sixfold_options) as cluster, ClonePool(cluster) as pool:
        _POOLS[cluster] = pool
        yield cluster
        del _POOLS[cluster]


@pytest.fixture
def sixfold_clone(sixfold_cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A clone with the present state of the session's cluster, for this test alone."""
    if (pool := _POOLS.get(sixfold_cluster)) is None:  # an override has returned another cluster
        checkpoint(sixfold_cluster)
    with pool.clone(_later_users(request)) if pool else sixfold_cluster.clone() as clone:
        yield clone


def _later_users(request: pytest.FixtureRequest) -> int:
    """Count the later tests that need a clone, up to SPARES_MAX."""
    later = takewhile(lambda item: item is not request.node, reversed(request.session.items))
    users = (item for item in later if "sixfold_clone" in getattr(item, "fixturenames", ()))
    return len(list(islice(users, SPARES_MAX)))


@pytest.fixture(scope="session")
def sixfold_aws(sixfold_cluster: Cluster) -> Iterator["AwsClients"]:
    """The boto3 clients of the session's deployment: `sixfold_aws.client("rds")`."""
    from sixfold.testing.aws import AwsClients  # only this fixture needs boto3

    if pool := _POOLS.get(sixfold_cluster):
        pool.disable()  # the API would list spare clones, and can change what they have inherited
    with AwsClients(sixfold_cluster) as clients:
        yield clients
