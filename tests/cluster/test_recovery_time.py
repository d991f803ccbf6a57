"""What keeps crash recovery short: the prefetch of its blocks, CPU priority, and additional checkpoints."""

import os
import re
import subprocess
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path

import pytest

from db_instance.engines.mysql.binaries import find_binaries
from db_instance.engines.mysql.server import Mysql
from db_instance.engines.mysql.startup import replay_prefetch as mysql_prefetch
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.startup.replay_prefetch import prefetch_for_replay
from runtime.clock import RealClock
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until, wait_until_async

_ROWS = "SELECT g AS id, repeat('x', 400) AS body FROM generate_series(1, {}) AS g"
_LAZY_FLUSHING = {
    "innodb_idle_flush_pct": "0",
    "innodb_max_dirty_pages_pct_lwm": "0",
    "innodb_adaptive_flushing": "OFF",
}
_REFERENCE = re.compile(r"blkref #\d+: rel \d+/\d+/(\d+) fork main blk (\d+)( \(FPW)?")


@pytest.mark.parametrize("images", ["off", "on"])
async def test_the_prefetch_names_the_blocks_that_the_replay_reads(host_folder: Path, images: str) -> None:
    async with EngineHost(host_folder) as host:
        await host.start(checkpoint_timeout="1h", autovacuum="off", wal_compression="pglz")
        async with await host.connect() as session:
            await session.execute("CREATE TABLESPACE space LOCATION ''")
            await session.execute(f"CREATE TABLE old AS {_ROWS.format(20_000)}; CREATE INDEX ON old (id)")
            await session.execute(f"CREATE TABLE apart TABLESPACE space AS {_ROWS.format(100)}")
            await session.execute("DELETE FROM old WHERE id > 19000")
            await session.execute("CHECKPOINT")
            await session.execute("UPDATE apart SET id = -id; ALTER ROLE sixfold CONNECTION LIMIT 99")
            await session.execute(f"ALTER SYSTEM SET full_page_writes = {images}")
            await session.execute("SELECT pg_reload_conf()")
            for part in range(3):
                await session.execute(
                    f"UPDATE old SET id = -id WHERE id BETWEEN {part * 6000} AND {part * 6000 + 5999} AND id % 7 = 0"
                )
                await session.execute(f"CREATE TABLE new{part} AS {_ROWS.format(100)}")
                await session.execute("SELECT pg_switch_wal()")
        await host.kill()
        data, fetched = DataDirectory(host.volume / "data", host.place.read), set[tuple[str, int]]()
        control = await data.control_data(host.binaries)

        async def prefetch(offsets: Mapping[str, Collection[range]]) -> None:
            assert all((host.volume / path).is_file() for path in offsets)
            fetched.update(
                (Path(path).name, at.start // 8192) for path, each in offsets.items() for at in each
            )

        await prefetch_for_replay(data, control, prefetch)
    assert {each for each in fetched if each[0].isdecimal()} == _read_by_replay(host, control)


def _read_by_replay(host: EngineHost, control: Mapping[str, str]) -> set[tuple[str, int]]:
    """Return the blocks of main forks whose first record in pg_waldump's output needs their old content."""
    wal, redo = host.volume / "data/pg_wal", control["Latest checkpoint's REDO location"]
    command = [host.binaries.folder / "pg_waldump", "--bkp-details", "--path", wal, "--start", redo]
    is_read: dict[tuple[str, int], bool] = {}
    for record in subprocess.run(command, capture_output=True, text=True).stdout.split("rmgr: "):
        for at, (relation, block, image) in enumerate(_REFERENCE.findall(record)):
            is_new = ("+INIT" in record and at == 0) or ("SPLIT" in record and at == 1) or "NEWROOT" in record
            is_read.setdefault((relation, int(block)), not image and not is_new)
    return {block for block, read in is_read.items() if read}


async def test_the_prefetch_names_the_pages_that_innodb_has_not_written(tmp_path: Path) -> None:
    rows = (
        "WITH RECURSIVE n (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM n WHERE id < 600) SELECT id FROM n"
    )
    async with EngineHost(tmp_path) as host:

        async def restart(*statements: str) -> list[dict]:
            if not host.engine.ended.done():
                await host.engine.stop(within_s=60)
            host.engine = Mysql(host.place, find_binaries(None), _LAZY_FLUSHING, RealClock())
            await host.engine.initialise()
            await host.engine.start(nothing)
            await host.engine.ready()
            return [await host.engine._server.session.query(each) for each in statements][-1]

        await restart(
            "CREATE TABLE main.plain (id int PRIMARY KEY, k int, body blob)",
            "CREATE TABLE main.packed (id int PRIMARY KEY, k int, body blob) KEY_BLOCK_SIZE = 8",
            f"INSERT INTO main.plain SELECT a.id * 1000 + b.id, 0, random_bytes(1000) FROM ({rows}) a, ({rows}) b WHERE b.id <= 10",
            "INSERT INTO main.packed SELECT * FROM main.plain",
        )
        dirty = await restart(
            "UPDATE main.plain SET k = 1 WHERE id % 3000 = 1",
            "DELETE FROM main.packed WHERE id % 3000 = 1",
            "SELECT name AS name, page_number AS page FROM information_schema.innodb_buffer_page"
            " JOIN information_schema.innodb_tablespaces USING (space)"
            " WHERE oldest_modification > 0 AND name LIKE 'main/%' AND page_type = 'INDEX'",
        )
        await host.kill()
        fetched = set[tuple[str, int, int]]()

        async def prefetch(offsets: Mapping[str, Collection[range]]) -> None:
            fetched.update(
                (path, at.start // len(at), len(at)) for path, each in offsets.items() for at in each
            )

        await mysql_prefetch.prefetch_for_replay(host.volume, host.place.read, prefetch)
    sizes = {"main/plain": 16384, "main/packed": 8192}
    expected = {(f"data/{each['name']}.ibd", each["page"], sizes[each["name"]]) for each in dirty}
    assert {path for path, _, _ in expected} == {"data/main/plain.ibd", "data/main/packed.ibd"}
    assert len(expected) > 300
    assert expected <= fetched
    assert len({each for each in fetched if "main/" in each[0]}) < 1.2 * len(expected)


async def test_a_writer_with_much_wal_writes_a_checkpoint_before_postgres_would(host_folder: Path) -> None:
    async with EngineHost(host_folder) as host:
        engine = await host.start(checkpoint_timeout="30s")
        await host.sql(f"CREATE TABLE t AS {_ROWS.format(20_000)}")

        async def is_short() -> bool:
            return (await engine.activity()).redo_bytes < 4 << 20

        assert not await is_short()
        await wait_until_async(is_short)
        # PostgreSQL counts a checkpoint some time after it has moved the redo point.
        await wait_until_async(
            partial(host.sql, "SELECT 1 FROM pg_stat_checkpointer WHERE num_requested > 0")
        )
        assert await host.sql("SELECT num_timed, num_requested FROM pg_stat_checkpointer") == [(0, 1)]


@pytest.mark.long
async def test_a_mysql_writer_writes_checkpoints_on_request_and_after_much_redo(tmp_path: Path) -> None:
    async with EngineHost(tmp_path) as host:
        host.engine = engine = Mysql(host.place, find_binaries(None), _LAZY_FLUSHING, RealClock())
        await engine.initialise()
        await engine.start(nothing)
        await engine.ready()
        session = engine._server.session

        async def lsn(name: str) -> int:
            (row,) = await session.query(f"SHOW GLOBAL STATUS LIKE 'Innodb_redo_log_{name}_lsn'")
            return int(row["Value"])

        async def insert() -> int:
            # A late flush for the last checkpoint may cover 2 MiB of this (innodb_log_recent_closed_size).
            await session.query("INSERT INTO main.t VALUES (repeat(random_bytes(1000), 5000))")
            inserted = await lsn("current")
            assert await lsn("checkpoint") < inserted - 2_000_000
            return inserted

        async def has_checkpoint_after_activity() -> bool:
            await engine.activity()
            return await lsn("checkpoint") >= inserted

        await session.query("CREATE TABLE main.t (body longblob)")
        inserted = await insert()
        await engine.checkpoint()
        assert await lsn("checkpoint") >= inserted
        inserted = await insert()
        await wait_until_async(has_checkpoint_after_activity, timeout_s=60)


def test_a_clone_prefetches_for_its_replay_and_has_every_change(reused: Cluster) -> None:
    cluster = reused
    with cluster.connect() as session:
        session.execute("ALTER SYSTEM SET checkpoint_timeout = '1h'")
        session.execute("SELECT pg_reload_conf()")
        session.execute(f"CREATE TABLE t AS {_ROWS.format(20_000)}")
        session.execute("CHECKPOINT")
        session.execute("UPDATE t SET id = -id WHERE id % 40 = 0")
    cluster.must("clone", "copy")
    with cluster.writer_of("copy")() as session:
        assert session.execute("SELECT count(*) FROM t WHERE id < 0").fetchone() == (500,)
    assert cluster.damage("copy") == []
    (instance,) = cluster.instances_of("copy")
    found = wait_until(
        lambda: re.search(r'"event": "recovery.prefetched".*"blocks": (\d+)', cluster.logs()[instance])
    )
    assert int(found[1]) >= 500


def _may_raise_priority() -> bool:
    return subprocess.run(["nice", "-n", "-10", "nice"], capture_output=True).stdout == b"-10\n"


@pytest.mark.skipif(not _may_raise_priority(), reason="this user may not raise a priority")
def test_a_writer_has_priority_only_until_it_serves(reused: Cluster) -> None:
    instance = reused.pids()["db1"]
    nice, engine = partial(os.getpriority, os.PRIO_PROCESS), reused.dialect.PROCESSES["postmaster"]
    assert nice(instance) == 0
    reused.kill_at_once(engine(instance))
    wait_until(lambda: nice(instance) < 0, interval_s=0.005)
    wait_until(lambda: nice(instance) == 0)
    reused.until(reused.answers)
    assert [nice(each) for each in engine(instance)] == [0]
