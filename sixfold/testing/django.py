"""Connects pytest-django to the fixtures. Enable it in conftest.py: `pytest_plugins = ["sixfold.testing.django"]`."""

import hashlib
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations.loader import MigrationLoader
from django.test import override_settings

from cluster.errors import CommandFailed
from sixfold.testing import Cluster, Database
from sixfold.testing.fixtures import CacheRules, clone_of, clones_inherit

pytest_plugins = ["sixfold.testing.fixtures"]

_ISOLATED: Final = ("sixfold_clone", "sixfold_database")
_AFTER_SETUP: Final = pytest.StashKey[list[Callable[[], None]]]()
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
    for connection, own in before:
        options = {name: value for name, value in own["OPTIONS"].items() if name not in _OF_ADDRESS}
        _reconfigure(connection, address | login | {"OPTIONS": options | dict(parse_qsl(parts.query))})
    try:
        yield
    finally:
        for connection, own in before:
            _reconfigure(connection, own)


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


def _reconfigure(connection: Any, changes: dict[str, Any]) -> None:
    connection.close()
    if hasattr(connection, "close_pool"):
        connection.close_pool()
    connection.settings_dict.update(changes)  # the connections of other threads share this dict
    _forget_ids()


def _forget_ids() -> None:
    """Django caches the IDs of content types and of extensions' types by alias, and they differ between clones."""
    if apps.is_installed("django.contrib.contenttypes"):
        apps.get_model("contenttypes.ContentType").objects.clear_cache()
    if signals := sys.modules.get("django.contrib.postgres.signals"):
        signals.get_hstore_oids.cache_clear()
        signals.get_citext_oids.cache_clear()


def _without_migrations() -> dict[str, None]:
    """Return the MIGRATION_MODULES with which `migrate` creates all tables from their models."""
    return dict.fromkeys(app.label for app in apps.get_app_configs())


@pytest.fixture(scope="session")
def _sixfold_test_settings(
    django_test_environment: None, django_db_modify_db_settings: None, django_db_use_migrations: bool
) -> dict[str, Any]:
    """The default database's TEST settings, once pytest-django's fixtures have changed the settings."""
    if not django_db_use_migrations:
        settings.MIGRATION_MODULES = _without_migrations()
    return dict(connections[DEFAULT_DB_ALIAS].settings_dict["TEST"])


@pytest.fixture(scope="session")
def _sixfold_cache_rules(
    pytestconfig: pytest.Config,
    _sixfold_test_settings: dict[str, Any],
    django_db_use_migrations: bool,
    django_db_keepdb: bool,
    django_db_createdb: bool,
) -> CacheRules:
    """--reuse-db caches the prepared data until the schema's code changes, and --create-db prepares it again."""
    variant = [django_db_use_migrations, {**_sixfold_test_settings, "NAME": None}]  # xdist adds to the name
    key = _schema_digest() if django_db_keepdb and hasattr(pytestconfig, "cache") else None
    return CacheRules(key, repr(variant), django_db_createdb)


def _schema_digest() -> str:
    classes = (*MigrationLoader(None).disk_migrations.values(), *apps.get_models())
    digest = hashlib.sha256(repr(settings.CACHES).encode())
    for name in sorted({each.__module__ for each in classes}):
        file = getattr(sys.modules.get(name), "__file__", None)
        digest.update(name.encode() + (Path(file).read_bytes() if file else b""))
    return digest.hexdigest()


@pytest.fixture(scope="session")
def sixfold_prepare(
    _sixfold_test_settings: dict[str, Any], django_db_blocker: Any
) -> Callable[[Cluster], None]:
    """Runs the migrations, and creates the tables of apps without any and of database caches."""
    changes = {} if _sixfold_test_settings["MIGRATE"] else {"MIGRATION_MODULES": _without_migrations()}

    def migrate(cluster: Cluster) -> None:
        with django_db_blocker.unblock(), connected_to(cluster), override_settings(**changes):
            _apply_creation_options(connections[DEFAULT_DB_ALIAS], _sixfold_test_settings)
            call_command("migrate", run_syncdb=True, interactive=False, verbosity=0)
            call_command("createcachetable", verbosity=0)

    return migrate


def _apply_creation_options(connection: Any, test: dict[str, Any]) -> None:
    """The database exists already. MySQL can still change its character set and collation, but PostgreSQL cannot."""
    if not (options := connection.creation.sql_table_creation_suffix()):
        return
    if connection.vendor == "mysql":
        with connection.cursor() as cursor:
            cursor.execute(f"ALTER DATABASE {options}")
        return
    is_utf8 = (test["CHARSET"] or "utf8").lower().replace("-", "") == "utf8"
    if not is_utf8 or (test.get("TEMPLATE") or "template0") not in ("template0", "template1"):
        raise CommandFailed(
            f"Django's TEST settings would create a database {options}, but the cluster's exists already:"
            " remove TEMPLATE and CHARSET, and create their contents in a migration or in sixfold_prepare"
        )


@pytest.fixture(scope="session")
def django_db_setup(
    request: pytest.FixtureRequest,
    _sixfold_test_settings: None,
    sixfold_cluster: Cluster,
    django_db_blocker: Any,
) -> Iterator[None]:
    """Django's own tests share one clone, because a transactional test empties all tables.

    That clone starts after a suite's extension of this fixture has loaded its data, which so reaches every clone.
    """
    with connected_to(sixfold_cluster), ExitStack() as stack:
        if any(map(_needs_serialized_data, request.session.items)):
            with django_db_blocker.unblock():
                connection = connections[DEFAULT_DB_ALIAS]
                connection._test_serialized_contents = connection.creation.serialize_db_to_string()

        def share_a_clone() -> None:
            stack.enter_context(connected_to(stack.enter_context(clone_of(sixfold_cluster))))

        if clones_inherit(sixfold_cluster):
            request.config.stash[_AFTER_SETUP] = [share_a_clone]
        else:
            share_a_clone()
        yield


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: Any) -> Generator[None, Any, Any]:
    value = yield
    if request.fixturename == "django_db_setup" != request._parent_request.fixturename:
        while pending := request.config.stash.get(_AFTER_SETUP, None):
            pending.pop()()
    return value


def _needs_serialized_data(test: pytest.Item) -> bool:
    mark = test.get_closest_marker("django_db")
    return bool(
        (mark and (mark.kwargs.get("serialized_rollback") or any(mark.args[3:4])))
        or "django_db_serialized_rollback" in getattr(test, "fixturenames", ())
        or getattr(getattr(test, "cls", None), "serialized_rollback", False)
    )


@pytest.fixture(autouse=True)
def _sixfold_django(request: pytest.FixtureRequest, django_db_blocker: Any) -> Iterator[None]:
    """Point Django at the test's own clone or database, if it has one."""
    name = next((each for each in _ISOLATED if each in request.fixturenames), None)
    if name is None:
        yield
        return
    if clones_inherit(request.getfixturevalue("sixfold_cluster")):
        request.getfixturevalue("django_db_setup")
    # Django has loaded the fixtures of a TransactionTestCase's first test into the shared clone.
    is_loaded = getattr(request.cls, "_pre_setup_ran_eagerly", False)
    with django_db_blocker.unblock():
        if is_loaded and request.cls.fixtures:
            request.instance._fixture_teardown()
        with connected_to(request.getfixturevalue(name)):
            if is_loaded:
                request.cls._fixture_setup()
            yield


@pytest.fixture
def _django_db_helper(django_db_setup: None, _sixfold_django: None, _django_db_helper: None) -> None:
    """Choose the database before pytest-django opens its transaction, and keep it until the tables are emptied."""
