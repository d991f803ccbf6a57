"""Helpers that drive and observe the fast paths of a real cluster."""

import urllib.request

import pytest

from native import has
from tests.harness.real_cluster import Cluster

needs_fast_path = pytest.mark.skipif(not has(), reason="the C extensions are not built")


def counter(cluster: Cluster, process: str, name: str) -> float:
    return metric(cluster, process, f"{name}_total")


def metric(cluster: Cluster, process: str, name: str) -> float:
    with urllib.request.urlopen(f"http://{cluster.spec().process(process).metrics}/metrics") as page:
        lines = page.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"sixfold_{name} "))


def insert_on_the_fast_path(cluster: Cluster, connection, first: int = 0) -> int:
    """Insert rows of many sizes into `t (id, v)` until 50 commits have taken the writer's fast path. Returns the next id."""
    writer = cluster.status()["writer"]
    wanted = counter(cluster, writer, "fast_path_commits") + 50
    for start in range(first, first + 20_000, 100):
        for id in range(start, start + 100):
            connection.execute("INSERT INTO t VALUES (%s, %s)", (id, text_of(id)))
        if counter(cluster, writer, "fast_path_commits") >= wanted:
            return start + 100
    raise AssertionError("commits do not take the fast path")


def text_of(id: int) -> str:
    return f"{id}." * (1, 30, 400)[id % 3]


def check_rows(cluster: Cluster, count: int) -> None:
    with cluster.connect() as connection:
        rows = connection.execute("SELECT id, v FROM t ORDER BY id").fetchall()
    assert list(rows) == [(id, text_of(id)) for id in range(count)]
