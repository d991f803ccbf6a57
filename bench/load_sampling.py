"""Measures the CPU time of sampling the database load: `python -m bench.load_sampling --engine mysql`.

An instance's own CPU time is mostly that of its commits. So this process runs a second sampler on a connection of
its own, and adds its own CPU time to that of the server's process or thread for that connection.
"""

import argparse
import asyncio
import multiprocessing
import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any, Final, cast

import aiomysql
import psycopg
import uvloop

from cluster.engine import EngineName
from db_instance.engines.load_source import LoadSource
from db_instance.engines.mysql.load import MysqlLoad
from db_instance.engines.mysql.sessions import SqlSession
from db_instance.engines.postgres.monitoring.load import PostgresLoad
from db_instance.engines.postgres.monitoring.monitor import Monitor
from db_instance.engines.postgres.sessions import APPLICATION
from db_instance.load.files import LoadFiles
from db_instance.load.history import LoadHistory
from db_instance.load.sampler import LoadSampler
from runtime.clock import RealClock
from runtime.system.processor_time import children_of
from sixfold.testing import Cluster, temporary_cluster
from sixfold.testing.drivers import DRIVERS

_ROWS: Final = 20
_WARM_UP_S: Final = 8


def _run_clients(engine: EngineName, url: str, clients: int) -> None:
    """Update a few rows with ever new literals, so that most clients wait for a lock or a commit."""

    def client(_: int) -> None:
        cursor = DRIVERS[engine].connect(url).cursor()
        while True:
            id = random.randrange(_ROWS)
            cursor.execute(f"UPDATE t SET note = '{random.randbytes(30).hex()}', n = n + 1 WHERE id = {id}")

    with ThreadPoolExecutor(clients) as threads:
        list(threads.map(client, range(clients)))


async def _source(cluster: Cluster) -> tuple[LoadSource, Path]:
    """Return a source on a new connection, and the file with the CPU time of its server."""
    if cluster.engine is EngineName.POSTGRES:
        connection = await psycopg.AsyncConnection.connect(
            cluster.url, dbname="postgres", application_name=APPLICATION, autocommit=True
        )
        monitor = Monitor(
            cast(Any, SimpleNamespace(connect=lambda: asyncio.sleep(0, connection))), RealClock()
        )
        return PostgresLoad(monitor), _schedstat(str(cluster.writer()["pid"]), connection.info.backend_pid)
    session = SqlSession(
        lambda: aiomysql.connect(cluster.host, cluster.user, port=cluster.port, autocommit=True)
    )
    thread = "(SELECT thread_os_id FROM performance_schema.threads WHERE processlist_id = connection_id())"
    return MysqlLoad(session), _schedstat(str(cluster.writer()["pid"]), await session.value(thread))


def _schedstat(instance: str, inner_id: int) -> Path:
    """Find the thread that has this id in the engine's PID namespace."""
    processes = [instance]
    for process in processes:
        processes += children_of(process)
        for status in Path(f"/proc/{process}/task").glob("*/status"):
            (ids,) = (line.split() for line in status.read_text().splitlines() if line.startswith("NSpid"))
            if process != instance and int(ids[-1]) == inner_id:
                return status.with_name("schedstat")
    raise LookupError(f"the engine has no thread {inner_id}")


async def _measure(cluster: Cluster, folder: Path, seconds: int) -> str:
    source, schedstat = await _source(cluster)
    sampler = LoadSampler(cluster.engine, LoadHistory(LoadFiles(folder)), RealClock())
    sampler.set_active(True)
    sampling = asyncio.create_task(sampler.run(source.active_sessions))

    def totals() -> tuple[float, float, float]:
        return (
            time.process_time(),
            int(schedstat.read_text().split()[0]) / 1e9,
            sampler.seconds_by_type.total(),
        )

    await asyncio.sleep(_WARM_UP_S)
    before = totals()
    await asyncio.sleep(seconds)
    own, server, load = ((after - first) / seconds for after, first in zip(totals(), before, strict=True))
    sampling.cancel()
    return (
        f"{load:.1f} active sessions: {own + server:.2%} of a core ({own:.2%} sampler, {server:.2%} engine)"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", type=EngineName, choices=EngineName, default=EngineName.POSTGRES)
    parser.add_argument("--clients", type=int, nargs="+", default=[8, 64])
    parser.add_argument("--seconds", type=int, default=20)
    options = parser.parse_args()
    with temporary_cluster("--engine", options.engine) as cluster, TemporaryDirectory() as folder:
        values = ", ".join(f"({id}, 0, '')" for id in range(_ROWS))
        cluster.run(
            "sql", f"CREATE TABLE t (id int PRIMARY KEY, n int, note text); INSERT INTO t VALUES {values}"
        )
        for clients in options.clients:
            load = multiprocessing.get_context("spawn").Process(
                target=_run_clients, args=(cluster.engine, cluster.url, clients), daemon=True
            )
            load.start()
            result = uvloop.run(_measure(cluster, Path(folder), options.seconds))
            load.kill()
            print(f"{options.engine}, {clients} clients, {result}", flush=True)


if __name__ == "__main__":
    main()
