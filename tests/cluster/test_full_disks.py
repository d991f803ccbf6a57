"""The disks of all storage nodes fill up below a real cluster, and get room again."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from cluster.engine import EngineName
from tests.harness.dialects import ERRORS, Connection
from tests.harness.real_cluster import Cluster
from volume.limits import GIB, MIB, RESERVE_BYTES

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="mounting small disks needs root"),
]

_NODES = [f"s{number}" for number in range(1, 7)]
_ROOMY = 4 * GIB
_BATCH = 50
_BATCHES_MAX = 1_000


@pytest.fixture(params=list(EngineName))
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    made = Cluster(tmp_path, engine=request.param)
    made.configure()
    with ExitStack() as stack:
        for disk in map(made.folder.data_dir, _NODES):
            disk.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={_ROOMY}", "disk", disk], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", disk])
        stack.callback(made.down)
        made.up("--readers", "1")
        yield made


def _leave_free(cluster: Cluster, free_bytes: int) -> None:
    for disk in map(cluster.folder.data_dir, _NODES):
        found = os.statvfs(disk)
        size = (found.f_blocks - found.f_bfree) * found.f_frsize + free_bytes
        subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)


def _add_batch(connection: Connection, number: int) -> None:
    rows = [(number * _BATCH + at, os.urandom(2_000).hex()) for at in range(_BATCH)]
    values = ", ".join(["(%s, %s)"] * _BATCH)
    connection.execute(f"INSERT INTO large VALUES {values}", [value for row in rows for value in row])


def _fits(cluster: Cluster, connection: Connection, number: int) -> bool:
    """Any other error than the one for a full disk fails the test."""
    try:
        _add_batch(connection, number)
    except ERRORS as error:
        if not cluster.dialect.is_full(error):
            raise
        return False
    return True


def _rows(connection: Connection) -> int:
    return connection.execute("SELECT count(*) FROM large").fetchone()[0]


def test_full_disks_fail_a_statement_but_not_the_server(cluster: Cluster) -> None:
    with cluster.connect() as connection:  # it must last: the server never ends
        connection.execute("CREATE TABLE large (id bigint PRIMARY KEY, content text)")
        connection.execute("CREATE TABLE unwanted (id bigint PRIMARY KEY)")
        connection.execute("CREATE TABLE kept (id bigint PRIMARY KEY, n bigint)")
        connection.execute("INSERT INTO kept VALUES (1, 0)")
        _leave_free(cluster, RESERVE_BYTES + 16 * MIB)

        refused = next((n for n in range(_BATCHES_MAX) if not _fits(cluster, connection, n)), None)
        assert refused, "no statement was refused, or the first one"
        assert _rows(connection) == refused * _BATCH
        assert connection.execute("UPDATE kept SET n = n + 1").rowcount == 1
        connection.execute("DROP TABLE unwanted")
        assert cluster.unequal_readers() == []

        _leave_free(cluster, _ROOMY)
        cluster.until(lambda: _fits(cluster, connection, refused))
        for number in range(refused + 1, refused + 50):
            cluster.until(lambda number=number: _fits(cluster, connection, number))
        assert _rows(connection) == (refused + 50) * _BATCH
    assert cluster.damage() + cluster.unequal_readers() == []
    if cluster.engine is EngineName.MYSQL:
        _check_a_new_index_of_a_compressed_table(cluster, next_batch=refused + 50)


def _check_a_new_index_of_a_compressed_table(cluster: Cluster, next_batch: int) -> None:
    """In an empty table, the file must grow right after InnoDB has allocated the index's root, which it cannot undo."""
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE packed (id int PRIMARY KEY, a int, b int, KEY (a)) KEY_BLOCK_SIZE=4")
        _leave_free(cluster, RESERVE_BYTES // 2)
        assert not all(_fits(cluster, connection, next_batch + number) for number in range(_BATCHES_MAX))

        with suppress(*ERRORS):
            connection.execute("CREATE INDEX by_b ON packed (b)")
        connection.execute("FLUSH TABLES packed FOR EXPORT")
        connection.execute("UNLOCK TABLES")
        assert connection.execute("SELECT count(*) FROM packed FORCE INDEX (by_b)").fetchall() == [(0,)]
    assert cluster.damage() == []
