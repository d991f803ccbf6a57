"""One cluster of each engine for all clients, and an empty schema for each test.

With SIXFOLD_TEST_GATEWAY=1 in the environment, all clients go through the gateway.
"""

import os
from collections.abc import Iterator

import psycopg
import pymysql
import pytest

from tests.clients.mysql_database import MySqlDatabase
from tests.harness.postgres_database import Database
from tests.harness.real_cluster import Cluster
from tests.harness.shared_deployment import reset

_GATEWAY = ("--gateway",) if os.environ.get("SIXFOLD_TEST_GATEWAY") else ()
_MYSQL_SETTINGS = (
    "max-connections=77",
    "innodb-buffer-pool-size=64M",
    "plugin_load_add=auth_socket.so",
    "federated=ON",
)


@pytest.fixture(scope="module")
def server(shared_deployment: Cluster) -> Database:
    """The database `main` as a user gets it from `sixfold up`."""
    return Database("127.0.0.1", reset(shared_deployment).port)


@pytest.fixture
def database(server: Database) -> Iterator[Database]:
    yield server
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")


@pytest.fixture(scope="session")
def mysql_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MySqlDatabase]:
    cluster = Cluster(tmp_path_factory.mktemp("mysql-clients"), engine="mysql")
    try:
        options = (
            "--engine",
            "MySQL",
            "--readers",
            "1",
            *(f"--set={each}" for each in _MYSQL_SETTINGS),
            *_GATEWAY,
        )
        yield MySqlDatabase(
            cluster,
            cluster.must(
                "up", "--detach", "--base-port", str(cluster.port), *cluster.version_options, *options
            ),
        )
    finally:
        cluster.down()


@pytest.fixture
def mysql(mysql_server: MySqlDatabase) -> Iterator[MySqlDatabase]:
    """The shared cluster, once its writer and its reader serve."""
    cluster = mysql_server.cluster

    def roles() -> set[str]:
        return {each.get("role") for each in cluster.status()["instances"] if each["state"] == "ok"}

    mysql_server.until_reader_is_current()  # a schema change of an earlier test may still restart it
    cluster.until(lambda: roles() == {"writer", "reader"})
    [(_, create)] = mysql_server.ask("SHOW CREATE DATABASE main")  # the next test gets the same character set
    yield mysql_server
    with pymysql.connect(**mysql_server.where) as session:
        session.query("DROP DATABASE main")
        session.query(create)
