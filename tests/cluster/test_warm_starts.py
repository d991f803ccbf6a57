"""A clone, a promoted reader and a backtracked writer start with cached pages, and return exactly their own rows."""

import random
import shutil
import time

import pytest

from cluster.engine import EngineName
from tests.cluster.fast_path import metric
from tests.cluster.restore_loop import as_typed
from tests.harness.large_table import LargeTable
from tests.harness.real_cluster import Cluster
from volume.limits import GIB
from volume_client.local.cache import FREE_BYTES_MIN
from volume_client.local.index import decode_label

_MANY_PAGES = 2500
"""Almost half of the table."""

_CHANGE = "UPDATE large SET version = 1 WHERE mod(id, 200) = 0"


def _load(cluster, table):
    """Return when db1 has saved an index with the table's pages."""
    label = cluster.folder.data_dir("db1") / "cache" / "label"

    def saved():
        return decode_label(label.read_bytes() if label.exists() else b"")

    with cluster.connect() as connection:
        table.set_up(connection)
        if cluster.engine is EngineName.POSTGRES:
            connection.execute("VACUUM (FREEZE) large")  # or the first scan would change every block
            connection.execute("CHECKPOINT")
        before = saved()
        connection.execute("CREATE TABLE later (id int PRIMARY KEY)")
    cluster.until(lambda: saved() != before and saved()[1] > _MANY_PAGES)


def _change(cluster):
    with cluster.connect() as connection:
        connection.execute(_CHANGE)
        if cluster.engine is EngineName.POSTGRES:
            connection.execute("CHECKPOINT")


def _until_writer_has_kept_its_cache(cluster):
    def caches():
        return [
            each.get("local_cache", {})
            for each in cluster.status()["instances"]
            if each.get("role") == "writer"
        ]

    cluster.until(lambda: cluster.answers() and [each.get("state") for each in caches()] == ["ok"])
    assert metric(cluster, cluster.status()["writer"], "local_cache_kept_pages") > _MANY_PAGES


def _check_clone(cluster, table):
    cluster.must("clone", "copy")
    (instance,) = cluster.instances_of("copy")
    cluster.until(lambda: "local_cache.borrows" in cluster.logs()[instance])
    _change(cluster)  # the source overwrites pages that its saved index lists
    with cluster.writer_of("copy")() as connection:
        for row in random.Random(1).sample(range(20_000), 200):
            assert connection.execute(f"SELECT version FROM large WHERE id = {row}").fetchone()[0] == 0
        cluster.until(lambda: metric(cluster, instance, "local_cache_borrowed_total") > 0)
        assert not table.wrong_rows(connection)
    cluster.must("clusters", "delete", "copy", "--yes")


@pytest.mark.parametrize(
    ("engine", "is_encrypted"),
    [(EngineName.POSTGRES, True), pytest.param(EngineName.MYSQL, False, marks=pytest.mark.long)],
)
@pytest.mark.timeout(300)
def test_a_clone_a_failover_and_a_backtrack_start_warm(tmp_path, engine, is_encrypted):
    if shutil.disk_usage(tmp_path).free < 2 * FREE_BYTES_MIN:
        pytest.skip("the cache pauses on a disk that is nearly full")
    cluster, table = Cluster(tmp_path, engine=engine), LargeTable()
    key = ["--master-key-file", str(tmp_path / "master.key")] if is_encrypted else []
    direct = ["--set", "innodb_flush_method=O_DIRECT"] if engine is EngineName.MYSQL else []  # no read-ahead
    with cluster:
        cluster.up("--copies=1", "--set", cluster.dialect.LEAST_MEMORY, *key, *direct)
        _load(cluster, table)
        loaded_s = time.time()
        cluster.must("instances", "add")
        with cluster.instances_of()["db2"]() as connection:
            assert not table.wrong_rows(connection)
        assert sum(each.stat().st_size for each in cluster.folder.path.glob("db*/cache/*")) < GIB
        _check_clone(cluster, table)

        cluster.must("failover")
        _until_writer_has_kept_its_cache(cluster)
        with cluster.connect() as connection:
            assert connection.execute("SELECT sum(version) FROM large").fetchone()[0] == 120

        cluster.must("backtrack", as_typed(loaded_s))
        _until_writer_has_kept_its_cache(cluster)
        with cluster.connect() as connection:
            assert not table.wrong_rows(connection)
        assert not cluster.damage() and not cluster.unequal_readers()
