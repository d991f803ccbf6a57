"""Fixtures for pytest. Enable them in conftest.py: `pytest_plugins = ["sixfold.testing.fixtures"]`."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from sixfold.testing import Cluster, temporary_cluster

if TYPE_CHECKING:
    from sixfold.testing.aws import AwsClients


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
    with temporary_cluster(*version, *sixfold_options) as cluster:
        yield cluster


@pytest.fixture
def sixfold_clone(sixfold_cluster: Cluster) -> Iterator[Cluster]:
    """A clone of the session's cluster, for this test alone."""
    if sixfold_cluster.engine == "postgres":
        with sixfold_cluster.connect() as session:
            session.execute("CHECKPOINT")  # otherwise every clone would replay the WAL of the migrations
    with sixfold_cluster.clone() as clone:
        yield clone


@pytest.fixture(scope="session")
def sixfold_aws(sixfold_cluster: Cluster) -> Iterator["AwsClients"]:
    """The boto3 clients of the session's deployment: `sixfold_aws.client("rds")`."""
    from sixfold.testing.aws import AwsClients  # only this fixture needs boto3

    with AwsClients(sixfold_cluster) as clients:
        yield clients
