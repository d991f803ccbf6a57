"""The PostgreSQL deployment that test files share, because a start costs more than most tests.

A test may change or kill anything that `reset` restores. One that changes more, or needs other options, starts a
deployment of its own. Add a file that uses the fixture `reused` to a group in tests/conftest.py, so that it runs in a
process that already has the deployment. Those files run first, and the deployment stops after them.
"""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from psycopg import sql

from clients.deployment.control_client import ControlClient
from tests.harness.real_cluster import Cluster
from volume.ids import MAIN_VOLUME

_OPTIONS = ("--gateway",) if os.environ.get("SIXFOLD_TEST_GATEWAY") else ()
_USERS = pytest.StashKey[set[Path]]()
"""The files in which a selected test uses the deployment."""

_running: set[Cluster] = set()


@pytest.hookimpl(trylast=True)  # after the selection by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    users = config.stash[_USERS] = {item.path for item in items if "shared_deployment" in item.fixturenames}
    items.sort(key=lambda item: item.path not in users)


@pytest.hookimpl(trylast=True)  # after the teardown of the file's fixtures
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """An idle deployment costs CPU. If a later file needs it after all, `reset` starts it again."""
    if _running and nextitem and nextitem.path not in {item.path, *item.config.stash[_USERS]}:
        _running.pop().down()


@pytest.fixture(scope="session")
def shared_deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Pass it through `reset` before use. The space in its path tests the quoting of printed commands."""
    with Cluster(tmp_path_factory.mktemp("shared deployment")) as made:
        made.up(*_OPTIONS)
        yield made


@pytest.fixture
def reused(shared_deployment: Cluster) -> Cluster:
    return reset(shared_deployment)


def reset(cluster: Cluster) -> Cluster:
    """Run all processes, and leave only the empty cluster `main`, with db1 as its only instance."""
    _running.add(cluster)
    _start_processes(cluster)
    with ControlClient(cluster.spec().control.address) as control:
        copies = [each for each in control.describe() if each.name != MAIN_VOLUME]
    for copy in copies:
        group, name = "snapshots" if copy.is_snapshot else "clusters", copy.name
        if (done := cluster.run(group, "delete", name)).returncode:
            assert "protect" in done.stderr, done.stderr
            cluster.must("clusters", "set", name, "--no-deletion-protection")
            cluster.must("clusters", "delete", name)
    if cluster.status()["writer"] != "db1":
        cluster.until(lambda: all(each["state"] == "ok" for each in cluster.status()["instances"]))
        cluster.must("failover", "--to", "db1")
    for reader in cluster.instances_of().keys() - {"db1"}:
        cluster.must("instances", "remove", reader)
    _empty_database(cluster)
    return cluster


def _start_processes(cluster: Cluster) -> None:
    if "control" not in cluster.pids():
        cluster.up()
    for process in cluster.status()["processes"]:
        if process["state"] == "killed":
            cluster.start(process["id"])
    cluster.until(cluster.answers)


def _empty_database(cluster: Cluster) -> None:
    with cluster.connect() as session:
        session.execute(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
            " AND slot_name <> 'sixfold_readers'"
        )
        session.execute("ALTER SYSTEM RESET ALL")
        session.execute("SELECT pg_reload_conf()")
        for (name,) in session.execute(
            "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"
        ).fetchall():
            session.execute(sql.SQL("DROP TABLE {} CASCADE").format(sql.Identifier(name)))
