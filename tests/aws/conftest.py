"""One real cluster for all tests of this folder, and AWS's clients for it. Each test uses names of its own."""

import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from aws_advanced_python_wrapper import release_resources
from aws_advanced_python_wrapper.database_dialect import DatabaseDialectManager
from aws_advanced_python_wrapper.utils.properties import Properties
from botocore.exceptions import BotoCoreError, ClientError
from moto.server import ThreadedMotoServer

from tests.aws.aws_tools import client_of
from tests.harness.real_cluster import Cluster


@pytest.fixture(scope="session")
def moto() -> Iterator[str]:
    """The URL of a moto server on loopback. It loads a service when that is first used."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    yield f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    server.stop()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory, moto: str) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("aws"))
    try:
        made.up("--aws-fallback", moto)
        yield made
    finally:
        made.down()


@pytest.fixture(scope="session")
def aws(cluster: Cluster) -> Callable[..., Any]:
    """Makes a boto3 client: aws("rds-data")."""
    return lambda service, **options: client_of(cluster, service, **options)


@pytest.fixture(scope="session")
def rds(aws: Callable[..., Any]) -> Any:
    return aws("rds")


@pytest.fixture
def healthy_afterwards(cluster: Cluster, rds: Any) -> Iterator[None]:
    """For a test that kills or changes something shared: wait afterwards until everything is available."""

    def is_healthy() -> bool:
        try:
            instances = rds.describe_db_instances()["DBInstances"]
        except (BotoCoreError, ClientError):
            return False
        processes = cluster.status()["processes"]
        return all(each["DBInstanceStatus"] in ("available", "stopped") for each in instances) and all(
            each["state"] == "running" for each in processes
        )

    yield
    cluster.until(is_healthy)


@pytest.fixture
def fresh_wrapper() -> Iterator[None]:
    """AWS's wrapper remembers the engine at each address, and a new cluster may get a deleted one's address."""
    yield
    DatabaseDialectManager(Properties()).reset_endpoint_cache()
    release_resources()
