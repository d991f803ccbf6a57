"""A plain server of each engine. Open snapshots stand for the clones that the commands read."""

import os
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from cluster.engine import EngineName
from tests.harness.plain_database import PlainDatabase
from tests.harness.plain_past import PlainPast
from tests.harness.plain_servers import plain_server
from tests.harness.plain_timeline import MysqlTimeline, PostgresTimeline, Timeline


@pytest.fixture(autouse=True)
def _no_authorities(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """PyMySQL parses the machine's certificates for each connection, which costs more than most statements."""
    if "mysql" in request.node.name:
        monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


@pytest.fixture(scope="session")
def postgres_url() -> Iterator[str]:
    with plain_server(EngineName.POSTGRES) as url:
        yield url


@pytest.fixture(scope="session")
def mysql_url() -> Iterator[str]:
    with plain_server(EngineName.MYSQL) as url:
        yield url


@pytest.fixture
def postgres(postgres_url: str) -> Iterator[PlainDatabase]:
    with PlainDatabase.opened(EngineName.POSTGRES, postgres_url) as database:
        yield database


@pytest.fixture
def mysql(mysql_url: str) -> Iterator[PlainDatabase]:
    with PlainDatabase.opened(EngineName.MYSQL, mysql_url) as database:
        yield database


@pytest.fixture(params=["postgres", pytest.param("mysql", marks=pytest.mark.long)])
def database(request: pytest.FixtureRequest) -> PlainDatabase:
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="session")
def mysql_clone_urls() -> Iterator[tuple[str, str]]:
    with plain_server(EngineName.MYSQL) as old, plain_server(EngineName.MYSQL) as new:
        yield old, new


@pytest.fixture
def postgres_timeline(postgres_url: str) -> Iterator[Timeline]:
    with ExitStack() as stack:
        yield PostgresTimeline(postgres_url, stack)


@pytest.fixture
def mysql_timeline(mysql_url: str, mysql_clone_urls: tuple[str, str]) -> Iterator[Timeline]:
    with ExitStack() as stack:
        yield MysqlTimeline([mysql_url, *mysql_clone_urls], stack)


@pytest.fixture(params=["postgres", pytest.param("mysql", marks=pytest.mark.long)])
def timeline(request: pytest.FixtureRequest) -> Timeline:
    return request.getfixturevalue(f"{request.param}_timeline")


@pytest.fixture(scope="session")
def postgres_past() -> Iterator[PlainPast]:
    with ExitStack() as stack:
        yield PlainPast(EngineName.POSTGRES, stack)


@pytest.fixture(scope="session")
def mysql_past() -> Iterator[PlainPast]:
    with ExitStack() as stack:
        yield PlainPast(EngineName.MYSQL, stack)


@pytest.fixture(params=["postgres", "mysql"])
def server(request: pytest.FixtureRequest) -> Iterator[PlainPast]:
    """A server with a history, which is empty at first."""
    past = request.getfixturevalue(f"{request.param}_past")
    yield past
    past.reset()
