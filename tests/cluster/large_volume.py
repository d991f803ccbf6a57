"""Loads a large PostgreSQL database under faults, and verifies it, a clone and a restore.

The rows are those of pgbench_accounts, in tables of 1 GB with a primary key. A backup and a reader run during the
load, and one zone is killed in its middle. At the end, four operations are timed against a deployment with one table.
"""

import argparse
import shutil
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median

from psycopg import OperationalError

from bench.processes import cpu_seconds
from db_instance.engines.postgres.binaries import find_binaries
from tests.harness.real_cluster import Cluster

_ROWS_PER_GB = 6_400_000
_DEADLINE_S = 3600.0
_MEMORY_MB_MAX = {"storage": 512, "control": 256, "instance": 1024}
_IDLE_CORES = 0.1
_ROUNDS = 3

# `abalance` is the table's number, so a page of another table cannot pass for the right one.
_CREATE = """CREATE TABLE accounts_{table} (
    aid int NOT NULL, bid int GENERATED ALWAYS AS (aid / 100000 + 1) STORED,
    abalance int DEFAULT {table}, filler char(84) DEFAULT '')"""
_CHECKSUM = "SELECT count(*), sum(hash_record((aid, bid, filler))), min(abalance), max(abalance) FROM {}"
_EXPECTED_ROWS = """(SELECT aid, aid / 100000 + 1 AS bid, 0 AS abalance, ''::char(84) AS filler
    FROM (SELECT generate_series(1, {rows}) AS aid) AS keys) AS expected"""


@contextmanager
def step(what: str) -> Iterator[None]:
    began_s = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began_s:.0f} s", flush=True)


def load(cluster: Cluster, table: int, rows: int, zone_to_kill: str = "") -> None:
    """Fill one table. The zone is killed halfway through the COPY."""
    with cluster.connect() as connection, connection.transaction():
        connection.execute("SET maintenance_work_mem = '512MB'")
        connection.execute(_CREATE.format(table=table))
        with connection.cursor().copy(f"COPY accounts_{table} (aid) FROM STDIN (FREEZE)") as copy:
            copy.write(subprocess.check_output(["seq", "1", str(rows // 2)]))
            if zone_to_kill:
                cluster.kill(zone_to_kill)
            copy.write(subprocess.check_output(["seq", str(rows // 2 + 1), str(rows)]))
        connection.execute(f"ALTER TABLE accounts_{table} ADD PRIMARY KEY (aid)")


def has_table(cluster: Cluster, address: str, table: int) -> bool:
    """A reader refuses connections while it skips the load."""
    with suppress(OperationalError), cluster.connect(address) as connection:
        return connection.execute(f"SELECT to_regclass('accounts_{table}')").fetchone() != (None,)
    return False


def verify_rows(cluster: Cluster, address: str, tables: int, rows: int) -> None:
    with cluster.connect(address) as connection:
        expected = connection.execute(_CHECKSUM.format(_EXPECTED_ROWS.format(rows=rows))).fetchone()[:2]
        for table in range(1, tables + 1):
            found = connection.execute(_CHECKSUM.format(f"accounts_{table}")).fetchone()
            assert found == (*expected, table, table), f"accounts_{table} at {address}: {found}"


def verify(cluster: Cluster, name: str, tables: int, rows: int) -> None:
    """Run pg_amcheck, and compare each table's checksum with that of the generated rows."""
    address = cluster.spec().endpoint_of(name)
    amcheck = [find_binaries(None).folder / "pg_amcheck", "--install-missing", "--heapallindexed", "--jobs=2"]
    subprocess.run([*amcheck, f"postgresql://sixfold@{address}/main"], check=True)
    verify_rows(cluster, address, tables, rows)


def is_healthy(cluster: Cluster, without: str = "") -> bool:
    segments = cluster.status()["segments"]
    return all(each["state"] == "ok" and each["node"] != without for each in segments)


def replace_node(cluster: Cluster, node: str, zone: str) -> None:
    cluster.kill(node)
    cluster.must("nodes", "add", "--az", zone)
    cluster.must("nodes", "drain", node)
    cluster.until(lambda: is_healthy(cluster, without=node))
    cluster.must("nodes", "remove", node)


def is_idle(cluster: Cluster) -> bool:
    """Whether all processes together have used next to no CPU for five seconds."""
    pids = list(cluster.pids().values())
    before_s = cpu_seconds(pids)
    time.sleep(5)
    return cpu_seconds(pids) - before_s < 5 * _IDLE_CORES


def check_memory(cluster: Cluster) -> None:
    """Check and print the highest resident set size of each kind of process, without the engines."""
    peaks_mb = defaultdict(int)
    for process in cluster.status()["processes"]:
        if process["pid"] and process["role"] in _MEMORY_MB_MAX:
            status = Path(f"/proc/{process['pid']}/status").read_text()
            peak_mb = int(status.partition("VmHWM:")[2].split()[0]) // 1024
            peaks_mb[process["role"]] = max(peaks_mb[process["role"]], peak_mb)
    print(f"peak memory, MiB: {dict(peaks_mb)}", flush=True)
    assert all(peak_mb <= _MEMORY_MB_MAX[role] for role, peak_mb in peaks_mb.items())


def time_operations(cluster: Cluster) -> dict[str, float]:
    """Seconds of each command, until the cluster answers a query."""
    taken_s = {}

    def timed(*words: str, name: str = "main") -> None:
        began_s = time.monotonic()
        cluster.must(*words)
        with cluster.writer_of(name)() as connection:
            connection.execute("SELECT max(aid) FROM accounts_1")
        taken_s[" ".join(words)] = time.monotonic() - began_s

    with cluster.connect() as connection:
        connection.execute("CHECKPOINT")
    timed("instances", "add")
    timed("failover")
    status = cluster.status()
    cluster.must(
        "instances",
        "remove",
        next(each["id"] for each in status["instances"] if each["id"] != status["writer"]),
    )
    timed("clone", "timed", name="timed")
    cluster.must("clusters", "delete", "timed")
    timed("backtrack", "now")
    return taken_s


def compare_operations(large: Cluster, small: Cluster) -> None:
    rounds = [(time_operations(large), time_operations(small)) for _ in range(_ROUNDS)]
    for operation in rounds[0][0]:
        large_s, small_s = (median(each[side][operation] for each in rounds) for side in (0, 1))
        print(
            f"{operation}: {large_s:.1f} s, against {small_s:.1f} s with one table: {large_s / small_s:.2f}"
        )


def load_under_faults(cluster: Cluster, backup: Path, tables: int, rows: int) -> None:
    cluster.up("--readers", "1")
    cluster.must("backups", "enable", str(backup), "--wait")
    for table in range(1, tables + 1):
        has_fault = table == (tables + 1) // 2
        with step(f"loaded table {table} of {tables}" + (", and killed az3" if has_fault else "")):
            load(cluster, table, rows, "az3" if has_fault else "")
        if has_fault:
            cluster.start("az3")
    with cluster.connect() as connection:
        connection.execute("CHECKPOINT")
        print(
            f"database: {connection.execute('SELECT pg_database_size(current_database())').fetchone()[0] / 1e9:.1f} GB"
        )
    with step("all segments are complete"):
        cluster.until(lambda: is_healthy(cluster))
    check_memory(cluster)
    with step("replaced s3"):
        replace_node(cluster, "s3", "az2")
    with step("the backup is complete"):
        cluster.must("backups", "show", "--wait")


def verify_everywhere(cluster: Cluster, backup: Path, tables: int, rows: int) -> None:
    with step("verified the reader's rows"):
        reader = next(
            each for each in cluster.spec().instances_of("main") if each.id != cluster.status()["writer"]
        )
        cluster.until(lambda: has_table(cluster, reader.sql, tables))
        verify_rows(cluster, reader.sql, tables, rows)
    cluster.must("instances", "remove", reader.id)
    with step("verified the source"):
        verify(cluster, "main", tables, rows)
    with step("verified a clone"):
        cluster.must("clone", "cloned")
        verify(cluster, "cloned", tables, rows)
    check_memory(cluster)
    cluster.must("clusters", "delete", "cloned")
    with step("restored the backup"):
        cluster.must("restore", "--from", str(backup), "restored")
    with step("verified the restore"):
        verify(cluster, "restored", tables, rows)
    check_memory(cluster)
    cluster.must("clusters", "delete", "restored")


def run(large: Cluster, small: Cluster, backup: Path, tables: int, rows: int) -> None:
    load_under_faults(large, backup, tables, rows)
    verify_everywhere(large, backup, tables, rows)
    small.up()
    small.must("backups", "enable", f"{backup}-small", "--wait")
    load(small, 1, rows)
    with step("compaction has finished"):
        large.until(lambda: is_idle(large))
        small.until(lambda: is_idle(small))
    print(f"on the storage nodes: {large.status()['volume']['disk_bytes'] / 1e9:.1f} GB", flush=True)
    check_memory(large)
    compare_operations(large, small)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tables", type=int, default=12, help="(default %(default)s)")
    parser.add_argument("--rows", type=int, default=_ROWS_PER_GB, help="of each table (default %(default)s)")
    given = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="sixfold-large-"))
    print(f"{folder} stays after a failure", flush=True)
    large, small = (Cluster(Path(tempfile.mkdtemp(dir=folder)), _DEADLINE_S) for _ in range(2))
    try:
        run(large, small, folder / "backup", given.tables, given.rows)
    finally:
        large.down()
        small.down()
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
