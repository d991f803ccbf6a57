"""Loads a large PostgreSQL database under faults, and verifies it, a clone and a restore.

The rows are like those of pgbench_accounts, in tables of 1 GB with a primary key. A backup runs during the load, and
one zone is killed in its middle. Clients then update random rows, and the writer is killed. At the end, four
operations are timed against a deployment with one table.
"""

import argparse
import shlex
import shutil
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from psycopg import OperationalError

from bench.harness.processes import cpu_seconds
from db_instance.engines.postgres.binaries import find_binaries
from tests.harness.real_cluster import Cluster

_DEADLINE_S = 3600.0
_MEMORY_MB_MAX = {"storage": 512, "control": 256, "instance": 1024}
_IDLE_CORES = 0.1
_ROUNDS = 3
_CLIENTS = 16
_UPDATES = 2000 * _CLIENTS

# `abalance` is the table's number, so a page of another table cannot pass for the right one.
_CREATE = """CREATE TABLE accounts_{table} (
    aid int NOT NULL, bid int GENERATED ALWAYS AS (aid / 100000 + 1) STORED,
    abalance int DEFAULT {table}, updates int DEFAULT 0, filler char({width}) DEFAULT '')
    WITH (fillfactor = {fillfactor})"""
_CHECKSUM = """SELECT count(*), sum(hash_record((aid, bid, filler))), min(abalance), max(abalance), sum(updates)
    FROM {}"""
_EXPECTED_ROWS = """(SELECT aid, aid / 100000 + 1 AS bid, 0 AS abalance, 0 AS updates, ''::char({width}) AS filler
    FROM (SELECT generate_series(1, {rows}) AS aid) AS keys) AS expected"""
_UPDATE = r"""\set table random(1, {tables})
\set aid random(1, {rows})
UPDATE accounts_:table SET updates = updates + 1 WHERE aid = :aid;
"""


class Data(NamedTuple):
    """The size and the layout of the tables."""

    tables: int = 12
    rows: int = 6_400_000
    width: int = 84
    fillfactor: int = 100


SPARSE = Data(rows=122_000, width=400, fillfactor=10)
"""Each block has one row, so it compresses to almost nothing."""


@contextmanager
def step(what: str) -> Iterator[None]:
    began_s = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began_s:.0f} s", flush=True)


def load(cluster: Cluster, table: int, data: Data, zone_to_kill: str = "") -> None:
    """Fill one table. The zone is killed halfway through the COPY."""
    with cluster.connect() as connection, connection.transaction():
        connection.execute("SET maintenance_work_mem = '512MB'")
        connection.execute(_CREATE.format(table=table, **data._asdict()))
        with connection.cursor().copy(f"COPY accounts_{table} (aid) FROM STDIN (FREEZE)") as copy:
            copy.write(subprocess.check_output(["seq", "1", str(data.rows // 2)]))
            if zone_to_kill:
                cluster.kill(zone_to_kill)
            copy.write(subprocess.check_output(["seq", str(data.rows // 2 + 1), str(data.rows)]))
        connection.execute(f"ALTER TABLE accounts_{table} ADD PRIMARY KEY (aid)")


def has_replayed(cluster: Cluster, address: str, lsn: str) -> bool:
    """A reader refuses connections while it starts."""
    with suppress(OperationalError), cluster.connect(address) as connection:
        return connection.execute("SELECT pg_last_wal_replay_lsn() >= %s", [lsn]).fetchone()[0]
    return False


def verify(cluster: Cluster, address: str, data: Data, *, amcheck: bool = True) -> None:
    """Run pg_amcheck, and compare each table's checksum with that of the generated rows."""

    def check(*options: str) -> None:
        if amcheck:
            program = [find_binaries(None).folder / "pg_amcheck", "--heapallindexed", *options]
            subprocess.run([*program, f"postgresql://sixfold@{address}/main"], check=True)

    def checksum(rows: str) -> tuple[int, ...]:
        with cluster.connect(address) as connection:
            return connection.execute(_CHECKSUM.format(rows)).fetchone()

    def updates_of(table: int) -> int:
        """Both checks of a table follow each other, so that storage sends it only once."""
        *found, updates = checksum(f"accounts_{table}")
        assert found == [*expected, table, table], f"accounts_{table} at {address}: {found}"
        check(f"--table=accounts_{table}")
        return updates

    expected = checksum(_EXPECTED_ROWS.format(**data._asdict()))[:2]
    check("--install-missing", "--exclude-table=accounts_*")
    with ThreadPoolExecutor(2) as pool:
        updates = sum(pool.map(updates_of, range(1, data.tables + 1)))
    assert updates == _UPDATES, f"{address} has {updates} updates"


def update_and_fail_over(cluster: Cluster, data: Data) -> None:
    with step(f"updated {_UPDATES} rows"):
        pgbench = [find_binaries(None).folder / "pgbench", "--no-vacuum", "--file=-", f"--client={_CLIENTS}"]
        pgbench += [f"--transactions={_UPDATES // _CLIENTS}", cluster.dsn]
        subprocess.run(pgbench, input=_UPDATE.format(**data._asdict()), text=True, check=True)
    writer = cluster.pids()[cluster.status()["writer"]]
    with step("recovered from a killed writer"):
        cluster.kill_at_once([writer])
        cluster.until(cluster.answers)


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


def load_under_faults(cluster: Cluster, backup: Path, data: Data) -> None:
    cluster.must("backups", "enable", str(backup), "--wait")
    for table in range(1, data.tables + 1):
        has_fault = table == (data.tables + 1) // 2
        with step(f"loaded table {table} of {data.tables}" + (", and killed az3" if has_fault else "")):
            load(cluster, table, data, "az3" if has_fault else "")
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


def verify_readers(cluster: Cluster, data: Data) -> None:
    """Verify the rows of each reader, and remove it."""
    with cluster.connect() as connection:
        (lsn,) = connection.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
    for reader in cluster.spec().instances_of("main"):
        if reader.id != cluster.status()["writer"]:
            with step(f"verified the rows of {reader.id}"):
                cluster.until(partial(has_replayed, cluster, reader.sql, lsn))
                verify(cluster, reader.sql, data, amcheck=False)
            cluster.must("instances", "remove", reader.id)


def verify_copy(cluster: Cluster, data: Data, *command: str) -> None:
    with step(command[0]):
        cluster.must(*command, "copy")
    with step(f"verified the {command[0]}"):
        verify(cluster, cluster.spec().endpoint_of("copy"), data)
    check_memory(cluster)
    cluster.must("clusters", "delete", "copy")


def run(large: Cluster, small: Cluster, backup: Path, data: Data, options: list[str]) -> None:
    large.up("--readers", "1", *options)
    load_under_faults(large, backup, data)
    update_and_fail_over(large, data)
    with step("replaced s3"):
        replace_node(large, "s3", "az2")
    with step("the backup is complete"):
        large.must("backups", "show", "--wait")
    verify_readers(large, data)
    with step("verified the source"):
        verify(large, large.spec().endpoint_of("main"), data)
    verify_copy(large, data, "clone")
    verify_copy(large, data, "restore", "--from", str(backup))
    small.up(*options)
    small.must("backups", "enable", f"{backup}-small", "--wait")
    load(small, 1, data)
    with step("compaction has finished"):
        large.until(lambda: is_idle(large))
        small.until(lambda: is_idle(small))
    print(f"on the storage nodes: {large.status()['volume']['disk_bytes'] / 1e9:.1f} GB", flush=True)
    check_memory(large)
    compare_operations(large, small)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tables", type=int, default=Data().tables, help="(default %(default)s)")
    parser.add_argument("--rows", type=int, help="of each table (default: 1 GB)")
    parser.add_argument("--sparse", action="store_true", help="one row in each block, which saves disk space")
    parser.add_argument(
        "--up", type=shlex.split, default="", help="options of `sixfold up`: --up='--readers 0'"
    )
    given = parser.parse_args()
    data = SPARSE if given.sparse else Data()
    data = data._replace(tables=given.tables, rows=given.rows or data.rows)
    folder = Path(tempfile.mkdtemp(prefix="sixfold-large-"))
    print(f"{folder} stays after a failure", flush=True)
    large, small = (Cluster(Path(tempfile.mkdtemp(dir=folder)), _DEADLINE_S) for _ in range(2))
    try:
        run(large, small, folder / "backup", data, given.up)
    finally:
        large.down()
        small.down()
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
