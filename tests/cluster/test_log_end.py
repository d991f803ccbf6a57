"""An engine on a copied data directory discards its log from `log_end` on, and only once."""

import asyncio
import time

import pytest

from cluster.engine import EngineName, Login
from cluster.engines.binlog_positions import position_of
from db_instance.engines.engine import DesiredParameters
from db_instance.engines.mysql.binaries import find_binaries
from db_instance.engines.mysql.server import Mysql
from operations.history.engine import Server, Transaction
from operations.history.past import history_engine
from runtime.clock import RealClock
from tests.harness.engine_host import EngineHost, nothing

pytestmark = pytest.mark.long


async def _start(host: EngineHost, name: EngineName, owner: int, log_end: int) -> None:
    if name is EngineName.POSTGRES:
        engine = host.new_engine()
    else:
        host.engine = engine = Mysql(host.place, find_binaries(None), {}, RealClock())
    await engine.prepare(DesiredParameters(log_end=log_end))
    await engine.initialise()
    await engine.take_over(owner, 0, nothing)
    await engine.start(nothing)
    await engine.ready()


def _server(host: EngineHost, name: EngineName) -> Server:
    return Server(name, f"127.0.0.1:{host.port}", Login(), time_us=time.time_ns() // 1000)


async def _run(server: Server, statement: str) -> list[tuple]:
    return (
        await asyncio.to_thread(history_engine(server.engine).result, server, statement, read_only=False)
    ).rows


async def _log(server: Server, since: int) -> list[Transaction]:
    return (await asyncio.to_thread(history_engine(server.engine).read_log, server, since)).transactions


async def _end_of_log(server: Server) -> int:
    if server.engine is EngineName.POSTGRES:
        return int((await _run(server, "SELECT pg_current_wal_insert_lsn() - '0/0'"))[0][0])
    file, size, *_ = (await _run(server, "SHOW BINARY LOGS"))[-1]
    return position_of(file, int(size))


@pytest.mark.parametrize("name", list(EngineName))
async def test_a_clone_discards_the_end_of_its_log(tmp_path, name: EngineName) -> None:
    async with EngineHost(tmp_path) as host:
        await _start(host, name, 0, 0)
        await _run(_server(host, name), "CREATE TABLE t (id int PRIMARY KEY)")
        ends = []
        for id in (1, 2):
            ends.append(await _end_of_log(_server(host, name)))
            await _run(_server(host, name), f"INSERT INTO t VALUES ({id})")
        clone = _server(host, name)
        await host.kill()

        await _start(host, name, 7, ends[1])
        await _run(clone, "INSERT INTO t VALUES (3)")
        [kept] = await _log(clone, ends[0])
        assert ends[0] <= kept.position < ends[1]
        await host.kill()

        await _start(host, name, 8 if name is EngineName.POSTGRES else 7, ends[1])
        assert await _log(clone, kept.position) == [kept]
        assert await _run(clone, "SELECT id FROM t WHERE id = 3") == [("3",)]
        if name is EngineName.POSTGRES:  # InnoDB may have recorded that commit, because it was synced
            assert await _run(clone, "SELECT id FROM t WHERE id < 3") == [("1",)]
