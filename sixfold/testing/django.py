"""Connects pytest-django to the fixtures. Enable it in conftest.py: `pytest_plugins = ["sixfold.testing.django"]`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest
from django.core.management import call_command
from django.db import DEFAULT_DB_ALIAS, connections

from operations.errors import CommandFailed
from sixfold.testing import Cluster, Database
from sixfold.testing.fixtures import clone_of

pytest_plugins = ["sixfold.testing.fixtures"]

_ISOLATED: Final = ("sixfold_clone", "sixfold_database")
_OF_ADDRESS: Final = frozenset(
    {
        "host",
        "hostaddr",
        "port",
        "unix_socket",
        "service",
        "database",
        "db",
        "dbname",
        "user",
        "password",
        "passwd",
    }
)
"""These OPTIONS of a driver would take precedence over the target's address."""


@contextmanager
def connected_to(target: Cluster | Database) -> Iterator[None]:
    """Point Django's default database and its test mirrors at the target, within the block."""
    parts = urlsplit(target.url)
    _check_settings(parts.scheme)
    address = {"HOST": target.host, "PORT": target.port, "NAME": target.database}
    login = {"USER": target.user, "PASSWORD": unquote(parts.password or "")}
    before = [(each, dict(each.settings_dict)) for each in connections.all()]
    for connection, settings in before:
        options = {name: value for name, value in settings["OPTIONS"].items() if name not in _OF_ADDRESS}
        _reconfigure(connection, address | login | {"OPTIONS": options | dict(parse_qsl(parts.query))})
    try:
        yield
    finally:
        for connection, settings in before:
            _reconfigure(connection, settings)


def _check_settings(vendor: str) -> None:
    for each in connections.all():
        if each.alias != DEFAULT_DB_ALIAS and each.settings_dict["TEST"]["MIRROR"] != DEFAULT_DB_ALIAS:
            raise CommandFailed(
                f"tests would write to the real database {each.alias!r}: remove it from DATABASES,"
                ' or give it "TEST": {"MIRROR": "default"}'
            )
        if each.vendor != vendor:
            raise CommandFailed(
                f"Django's database {each.alias!r} is {each.vendor}, but the cluster is {vendor}:"
                " change its ENGINE, or return --engine from the fixture sixfold_options"
            )
        if each.in_atomic_block:
            raise CommandFailed(
                "a TestCase keeps its transaction open: use a function or a TransactionTestCase"
            )


def _reconfigure(connection: Any, settings: dict[str, Any]) -> None:
    connection.close()
    if hasattr(connection, "close_pool"):
        connection.close_pool()
    connection.settings_dict.update(settings)  # the connections of other threads share this dict


@pytest.fixture(scope="session")
def sixfold_prepare(
    django_test_environment: None, django_db_blocker: Any, django_db_use_migrations: bool
) -> Callable[[Cluster], None]:
    """Runs the migrations, and creates the tables of apps without any and of database caches."""
    if not django_db_use_migrations:
        raise CommandFailed("--no-migrations is not supported: define sixfold_cache_key to migrate only once")

    def migrate(cluster: Cluster) -> None:
        with django_db_blocker.unblock(), connected_to(cluster):
            call_command("migrate", run_syncdb=True, interactive=False, verbosity=0)
            call_command("createcachetable", verbosity=0)

    return migrate


@pytest.fixture(scope="session")
def django_db_setup(sixfold_cluster: Cluster, django_db_blocker: Any) -> Iterator[None]:
    """Django's own tests share one clone, because a transactional test empties all tables."""
    with clone_of(sixfold_cluster) as clone, connected_to(clone):
        yield


@pytest.fixture(autouse=True)
def _sixfold_django(request: pytest.FixtureRequest, django_db_blocker: Any) -> Iterator[None]:
    """Point Django at the test's own clone or database, if it has one."""
    name = next((each for each in _ISOLATED if each in request.fixturenames), None)
    if name is None:
        yield
        return
    with django_db_blocker.unblock(), connected_to(request.getfixturevalue(name)):
        yield


@pytest.fixture
def _django_db_helper(django_db_setup: None, _sixfold_django: None, _django_db_helper: None) -> None:
    """Choose the database before pytest-django opens its transaction, and keep it until the tables are emptied."""
