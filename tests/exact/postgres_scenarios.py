"""Takes a generated PostgreSQL database through Sixfold's commands. Each scenario fails with an AssertionError."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from runtime.programs import POSTGRES, package_of
from tests.exact.postgres_generator import Workload
from tests.exact.postgres_judge import (
    LARGE_OBJECT,
    State,
    differences,
    observe,
    unnamed,
    wrong_searches,
)
from tests.harness.real_cluster import Cluster

_UPGRADE: Final = ("17", "18")


@contextmanager
def deployment(folder: Path, version: str = "") -> Iterator[Cluster]:
    cluster = Cluster(folder, version=version)
    try:
        cluster.up("--readers", "0")
        yield cluster
    finally:
        cluster.down()


def _now() -> str:
    return datetime.now(UTC).isoformat()


def _run(cluster: Cluster, *words: str) -> str:
    done = cluster.run(*words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def _observe(cluster: Cluster, workload: Workload, version: str = "") -> State:
    version = version or cluster.version
    package = package_of("postgres", version) if version else POSTGRES
    return observe(cluster.dsn, workload.database, package.installed / "bin")


def undo(cluster: Cluster, workload: Workload) -> None:
    before, at = _observe(cluster, workload), _now()
    workload.run(cluster.dsn, workload.mistake())
    output = _run(
        cluster,
        "undo",
        "--database",
        workload.database,
        "--at",
        at,
        "--to",
        _now(),
        "--apply",
        "--all-transactions",
    )
    found = differences(before, _observe(cluster, workload))
    if "large objects" in output:  # those that the mistake has created stay
        found = [each for each in found if each.item.kind != LARGE_OBJECT or each.old]
    notices = "\n".join(each for each in output.splitlines() if each.startswith("sixfold: "))
    assert not (wrong := unnamed(found, notices)), f"after undo: {wrong}\n{output}"


def restore_table(cluster: Cluster, workload: Workload, tables: int) -> None:
    for table in random.Random(workload.database).sample(workload.tables, tables):
        before, at = _observe(cluster, workload), _now()
        unlink = [f"SELECT lo_unlink(file) FROM {table.sql}"] if "file" in table.computed else []
        workload.run(cluster.dsn, [*unlink, f"DROP TABLE {table.sql} CASCADE"])
        output = _run(cluster, "restore-table", table.name, "--database", workload.database, "--at", at)
        notices = "\n".join(each for each in output.splitlines() if each.startswith("sixfold: "))
        found = differences(before, _observe(cluster, workload))
        assert not (wrong := unnamed(found, notices)), f"after restore-table: {wrong}\n{output}"


def history(cluster: Cluster, seed: int, tables: int = 3) -> None:
    """Undo a mistake, and then drop and restore some tables."""
    workload = Workload(seed)
    try:
        workload.create(cluster.dsn)
        undo(cluster, workload)
        restore_table(cluster, workload, tables)
    finally:
        workload.drop(cluster.dsn)


def upgrade(folder: Path, seeds: range) -> None:
    """Upgrade a new deployment that has a database for each seed."""
    old, new = _UPGRADE
    with deployment(folder, old) as cluster:
        workloads = [Workload(seed, upgradable=True) for seed in seeds]
        for each in workloads:
            each.create(cluster.dsn)
        _run(cluster, "upgrade", new, "--dry-run")  # downloads the `pg_dump` that reads both versions
        before = [_observe(cluster, each, new) for each in workloads]
        output = _run(cluster, "upgrade", new)
        if "sixfold extensions reindex" in output:
            _run(cluster, "extensions", "reindex")
        for workload, state in zip(workloads, before, strict=True):
            wrong = differences(state, _observe(cluster, workload, new))
            wrong += wrong_searches(cluster.dsn, workload.database, workload.searches)
            assert not wrong, f"after the upgrade of {workload.database}: {wrong}\n{output}"
