"""Real clients cancel a query at the reader endpoint, where it is the other reader's turn."""

import asyncio
import signal
from collections.abc import Iterator
from contextlib import ExitStack

import asyncpg
import psycopg
import pytest

from db_instance.engines.postgres.binaries import find_binaries
from endpoints.cancel_routing import SLOW_S
from tests.harness.real_cluster import Cluster
from tests.harness.shared_deployment import reset

_QUERY = "SELECT pg_sleep(600)"


@pytest.fixture(scope="module", params=["disable", pytest.param("require", marks=pytest.mark.long)])
def sslmode(request: pytest.FixtureRequest) -> str:
    return request.param


def _url(cluster: Cluster, sslmode: str) -> str:
    return f"postgresql://sixfold@127.0.0.1:{cluster.port + 1}/main?sslmode={sslmode}"


def _both_readers_answer(cluster: Cluster, sslmode: str) -> bool:
    url, where = _url(cluster, sslmode), "SELECT inet_server_addr() WHERE pg_is_in_recovery()"
    with psycopg.connect(url) as one, psycopg.connect(url) as other:
        return len({*one.execute(where), *other.execute(where)}) == 2


@pytest.fixture(scope="module")
def cluster(
    sslmode: str, shared_deployment: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    with ExitStack() as stack:
        if sslmode == "disable":
            made = reset(shared_deployment)
        else:
            made = stack.enter_context(Cluster(tmp_path_factory.mktemp("cancelling")))
            made.up("--copies=1", "--set", "ssl=on")
        for _ in range(2):
            made.must("instances", "add")
        made.until(lambda: _both_readers_answer(made, sslmode))
        yield made


async def _until_running(cluster: Cluster, queries: int) -> None:
    def running(id: str) -> int:
        with psycopg.connect(f"postgresql://sixfold@{cluster.spec().process(id).sql}/main") as connection:
            slow = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND now() - query_start > %s"
            return connection.execute(slow, [f"{2 * SLOW_S} s"]).rowcount

    await asyncio.to_thread(cluster.until, lambda: sum(map(running, ("db1", "db2", "db3"))) == queries)


async def test_ctrl_c_in_psql(cluster: Cluster, sslmode: str) -> None:
    psql = await asyncio.create_subprocess_exec(
        find_binaries(None).folder / "psql",
        "-Xc",
        _QUERY,
        _url(cluster, sslmode),
        stderr=asyncio.subprocess.PIPE,
    )
    await _until_running(cluster, 1)
    psql.send_signal(signal.SIGINT)
    await _until_running(cluster, 0)
    assert b"canceling statement due to user request" in (await psql.communicate())[1]


async def test_psycopg(cluster: Cluster, sslmode: str) -> None:
    connection = await psycopg.AsyncConnection.connect(_url(cluster, sslmode), autocommit=True)
    query = asyncio.create_task(connection.execute(_QUERY))
    await _until_running(cluster, 1)
    await connection.cancel_safe()
    await _until_running(cluster, 0)
    with pytest.raises(psycopg.errors.QueryCanceled):
        await query
    await connection.close()


async def test_asyncpg(cluster: Cluster, sslmode: str) -> None:
    connection = await asyncpg.connect(_url(cluster, sslmode))
    query = asyncio.create_task(connection.fetch(_QUERY))
    await _until_running(cluster, 1)
    query.cancel()
    await _until_running(cluster, 0)
    assert await connection.fetchval("SELECT 1") == 1
    await connection.close()
