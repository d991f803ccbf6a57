"""Fixtures for pytest. Enable them in conftest.py: `pytest_plugins = ["sixfold.testing.fixtures"]`.

A suite may also import single fixtures by name. So a fixture must work without this module's hooks and options,
and must not get new arguments that are fixtures of this module.

PYTEST_DONT_REWRITE, because django.py imports this module before pytest does.
"""

from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager
from itertools import chain, islice, takewhile
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest

from cluster.errors import CommandFailed
from sixfold.temporary.prepared import Preparation
from sixfold.temporary.sources import DEFAULT_TTL, SOURCE_SYNTAX, Source, parse_ttl
from sixfold.testing import Cluster, Database, temporary_cluster
from sixfold.testing.clone_pool import SPARES_MAX
from sixfold.testing.database import Template
from sixfold.testing.guest import GuestCluster
from sixfold.testing.source_state import checkpoint
from sixfold.testing.suite import Suite, own_deployment, running_deployment, shared_deployment

if TYPE_CHECKING:
    from sixfold.testing.aws import AwsClients

__all__ = [  # `import *` must not replace a suite's own hooks
    "Cluster",
    "sixfold_aws",
    "sixfold_clone",
    "sixfold_cluster",
    "sixfold_database",
    "sixfold_engine_version",
    "sixfold_options",
    "temporary_cluster",
]

_SUITES: Final[dict[Cluster, Suite]] = {}
"""This is not a fixture, because an override may give `sixfold_cluster` any scope."""

_TEMPLATES: Final[dict[Cluster, Template]] = {}
_IN_USE: Final = pytest.StashKey[list[tuple[Suite, Cluster | Database]]]()


class CacheRules(NamedTuple):
    """How a framework's own options affect the cache. Its plugin returns them from `_sixfold_cache_rules`."""

    default_key: str | None = None
    variant: str = ""
    """The options that change the prepared data."""
    renews: bool = False


def pytest_addoption(parser: pytest.Parser) -> None:
    add = parser.getgroup("sixfold").addoption
    add(
        "--sixfold-source",
        metavar=SOURCE_SYNTAX,
        help="Clone this cluster or snapshot of the deployment in SIXFOLD_DIR or at SIXFOLD_CONTROL.",
    )
    add("--sixfold-shared", action="store_true", help="Let all xdist workers share one deployment.")
    add("--sixfold-keep-failed", action="store_true", help="Keep a failed test's clone, and print its URL.")
    add(
        "--sixfold-ttl",
        metavar="LENGTH",
        help=f"The time to live of kept clones, and of those of --sixfold-source. Default: {DEFAULT_TTL}.",
    )


def pytest_configure(config: pytest.Config) -> None:
    try:
        _ttl_s(config)
        _source(config)
    except CommandFailed as error:
        raise pytest.UsageError(str(error)) from None


def _ttl_s(config: pytest.Config) -> int:
    return parse_ttl(config.getoption("sixfold_ttl", None) or DEFAULT_TTL)


def _source(config: pytest.Config) -> Source | None:
    text = config.getoption("sixfold_source", None)
    return None if text is None else Source.parse(text)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    report = yield
    if report.failed and report.when != "teardown" and item.config.getoption("sixfold_keep_failed"):
        lines = (suite.keep(each, _ttl_s(item.config)) for suite, each in item.stash.get(_IN_USE, []))
        report.sixfold_kept = list(filter(None, lines))  # xdist sends a report's attributes to its controller
    return report


def pytest_terminal_summary(terminalreporter: Any) -> None:
    for report in chain.from_iterable(terminalreporter.stats.values()):
        for line in getattr(report, "sixfold_kept", ()):
            terminalreporter.write_line(f"{report.nodeid}: {line}")


@pytest.fixture(scope="session")
def sixfold_options() -> list[str]:
    """Options for `sixfold up`. Override this fixture to give some, such as ["--engine", "mysql"]."""
    return []


@pytest.fixture(scope="session")
def sixfold_engine_version() -> str | None:
    """The engine's version, such as "16". Override this fixture; with `params`, the tests run on each version."""
    return None


@pytest.fixture(scope="session")
def sixfold_cluster(
    sixfold_options: list[str], sixfold_engine_version: str | None, request: pytest.FixtureRequest
) -> Iterator[Cluster]:
    """The cluster of this session, or of this xdist worker. Put the schema and shared rows here."""
    version = ["--engine-version", str(sixfold_engine_version)] if sixfold_engine_version else []
    if version and _source(request.config):
        raise CommandFailed(
            "clones have their source's version: drop --sixfold-source or sixfold_engine_version"
        )
    prepare, kind = (
        _if_defined(request, "sixfold_prepare"),
        GuestCluster if _source(request.config) else Cluster,
    )
    preparation = Preparation((*version, *sixfold_options), prepare and (lambda it: prepare(kind.of(it))))
    with _deployment(preparation, request) as suite:
        _SUITES[suite.cluster] = suite
        yield suite.cluster
        del _SUITES[suite.cluster]


def _deployment(preparation: Preparation, request: pytest.FixtureRequest) -> AbstractContextManager[Suite]:
    config = request.config
    if source := _source(config):
        return running_deployment(source, preparation, _ttl_s(config))
    rules = _if_defined(request, "_sixfold_cache_rules") or CacheRules()
    if (key := _if_defined(request, "sixfold_cache_key")) is None:
        key = rules.default_key
    if key is not None:
        if not (isinstance(key, str | bytes) and preparation.prepare and hasattr(config, "cache")):
            raise CommandFailed(
                "sixfold_cache_key must return str or bytes, and needs the fixture sixfold_prepare and pytest's cache"
            )
        preparation = preparation._replace(
            key=repr((key, rules.variant)), cache=config.cache.mkdir("sixfold"), renews=rules.renews
        )
    if not config.getoption("sixfold_shared", False):
        return own_deployment(preparation)
    folder = request.getfixturevalue("tmp_path_factory").getbasetemp()
    return shared_deployment(preparation, folder.parent if hasattr(config, "workerinput") else folder)


def _if_defined(request: pytest.FixtureRequest, name: str) -> Any:
    try:
        return request.getfixturevalue(name)
    except pytest.FixtureLookupError as error:
        if error.argname != name:
            raise
        return None


@pytest.fixture
def sixfold_clone(sixfold_cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A clone with the present state of the session's cluster, for this test alone."""
    with clone_of(sixfold_cluster, _later_users(request)) as clone:
        _note(request, sixfold_cluster, clone)
        yield clone


def clone_of(cluster: Cluster, following: int = 0) -> AbstractContextManager[Cluster]:
    if suite := _SUITES.get(cluster):
        return suite.clone(following)
    checkpoint(cluster)  # an override has returned another cluster
    return cluster.clone()


def clones_inherit(cluster: Cluster) -> bool:
    """Return whether `clone_of` copies this cluster. With a role, it prepares a new clone of the source instead."""
    return cluster not in _SUITES or _SUITES[cluster].pool is not None


def _later_users(request: pytest.FixtureRequest) -> int:
    """Count the later tests that need a clone, up to SPARES_MAX."""
    later = takewhile(lambda item: item is not request.node, reversed(request.session.items))
    users = (item for item in later if "sixfold_clone" in getattr(item, "fixturenames", ()))
    return len(list(islice(users, SPARES_MAX)))


def _note(request: pytest.FixtureRequest, cluster: Cluster, used: Cluster | Database) -> None:
    """Remember what --sixfold-keep-failed would keep."""
    if suite := _SUITES.get(cluster):
        request.node.stash.setdefault(_IN_USE, []).append((suite, used))


@pytest.fixture
def sixfold_database(sixfold_cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Database]:
    """A PostgreSQL database for this test alone: a copy of the cluster's, as the first such test found it."""
    if sixfold_cluster not in _TEMPLATES:
        _TEMPLATES[sixfold_cluster] = Template(sixfold_cluster)
    with _TEMPLATES[sixfold_cluster].database() as database:
        _note(request, sixfold_cluster, database)
        yield database


@pytest.fixture(scope="session")
def sixfold_aws(sixfold_cluster: Cluster) -> Iterator["AwsClients"]:
    """The boto3 clients of the session's deployment: `sixfold_aws.client("rds")`."""
    from sixfold.testing.aws import AwsClients  # only this fixture needs boto3

    if isinstance(sixfold_cluster, GuestCluster):
        raise CommandFailed(
            "sixfold_aws could affect other users of this deployment:"
            " run this test without --sixfold-source and --sixfold-shared"
        )
    if (suite := _SUITES.get(sixfold_cluster)) and suite.pool:
        suite.pool.disable()  # the API would list spare clones, and can change what they have inherited
    with AwsClients(sixfold_cluster) as clients:
        yield clients
