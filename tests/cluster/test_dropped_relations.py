"""Recovery passes the records of dropped relations, although the WAL has no full-page images."""

import os
import re
import signal
from contextlib import suppress
from pathlib import Path

import pytest

import native
from db_instance.engines.data_directory import output_of
from db_instance.engines.engine import EngineError, EngineKilled
from db_instance.engines.postgres.files.file_records import invalid_database
from db_instance.engines.postgres.files.replay_files import ReplayFiles
from db_instance.engines.postgres.files.wal_files import lsn_bytes
from db_instance.engines.postgres.files.wal_records import RecordFilter
from db_instance.engines.postgres.startup.replay_plan import Hazards, ReplayPlan
from runtime.system.processor_time import children_of
from tests.harness.engine_host import EngineHost
from tests.harness.waiting import wait_until

_TABLE = "CREATE TABLE t AS SELECT generate_series(1, 500) AS i"
_INDEX = "CREATE INDEX ranges ON t USING brin (i) WITH (pages_per_range = 1)"
# The message spans several WAL segments.
_CHANGE = """SELECT pg_logical_emit_message(false, '', repeat('x', 9000000));
    INSERT INTO t SELECT generate_series(1, 2000); SELECT brin_summarize_new_values('ranges')"""
_LAST_COMMIT = "CREATE TABLE kept AS SELECT 7"
long = pytest.mark.long


@pytest.mark.parametrize(
    ("before", "statement", "rows"),
    [
        ("COMMIT", "REINDEX TABLE t", 2500),
        pytest.param("COMMIT", "DROP INDEX ranges", 2500, marks=long),
        pytest.param("SELECT", "TRUNCATE t", 0, marks=long, id="truncated in place"),
    ],
)
async def test_recovery_passes_inserts_into_a_dropped_brin_index(host_folder, before, statement, rows):
    async with EngineHost(host_folder) as host:
        await host.start(checkpoint_timeout="1h", autovacuum="off")
        async with await host.connect() as session:
            for each in ("BEGIN", _TABLE, _INDEX, before, "CHECKPOINT", _CHANGE, statement, "COMMIT"):
                await session.execute(each)
        await host.sql(_LAST_COMMIT)
        await host.kill()
        await host.start()
        assert await host.sql("TABLE kept") == [(7,)]
        through_index = {"options": "-c enable_seqscan=off"}
        assert await host.sql("SELECT count(*) FROM t WHERE i > 0", **through_index) == [(rows,)]


def _freeze(host, title):
    """Stop one of the server's processes, and return True if it exists."""
    for child in children_of(str(host.engine._server.pid)):
        with suppress(FileNotFoundError, ProcessLookupError):  # the process of a closed session
            if title in Path(f"/proc/{child}/cmdline").read_text():
                os.kill(int(child), signal.SIGSTOP)
                return True
    return False


async def test_recovery_passes_a_rollback_whose_record_was_not_flushed(host_folder):
    async with EngineHost(host_folder) as host:
        await host.start(
            checkpoint_timeout="1h", autovacuum="off", wal_writer_delay="10s", bgwriter_lru_maxpages="0"
        )
        wait_until(lambda: _freeze(host, "walwriter"))
        async with await host.connect() as session:
            for each in ("BEGIN", _TABLE, "CHECKPOINT", "UPDATE t SET i = -i"):
                await session.execute(each)
            await host.sql(_LAST_COMMIT)
            await session.execute("ROLLBACK")
            await host.kill()
        with pytest.raises(EngineKilled, match="dropped relations"):
            await host.start()
        await host.start()
        assert await host.sql("TABLE kept") == [(7,)]
        assert await host.sql("SELECT to_regclass('t')") == [(None,)]
        await host.engine.stop(within_s=60)
    assert await output_of(host.binaries.folder / "pg_checksums", host.volume / "data")


async def test_a_table_that_has_lost_blocks_still_stops_recovery(host_folder):
    async with EngineHost(host_folder) as host:
        await host.start(checkpoint_timeout="1h", autovacuum="off")
        for each in (_TABLE, "CHECKPOINT", "DELETE FROM t WHERE i = 500"):
            await host.sql(each)
        ((file,),) = await host.sql("SELECT pg_relation_filepath('t')")
        await host.kill()
        os.truncate(host.volume / "data" / file, 8192)
        with pytest.raises(EngineKilled):
            await host.start()
        with pytest.raises(EngineError, match=f"page 2 of relation {file}.*sixfold backtrack") as failure:
            await host.start()
        assert not isinstance(failure.value, EngineKilled)


async def test_a_drop_that_recovery_does_not_reach_destroys_no_block(host_folder):
    async with EngineHost(host_folder) as host:
        await host.start(checkpoint_timeout="1h", autovacuum="off")
        for each in (_TABLE, "CHECKPOINT", "DELETE FROM t WHERE i % 100 = 0"):
            await host.sql(each)
        ((name,),) = await host.sql("SELECT pg_relation_filepath('t')")
        content = (file := host.volume / "data" / name).read_bytes()
        await host.sql("SELECT pg_logical_emit_message(false, '', repeat('intact', 9))")
        await host.sql("DROP TABLE t")
        await host.kill()
        file.write_bytes(content)
        for segment in (host.volume / "data/pg_wal").glob("0*"):
            segment.write_bytes(segment.read_bytes().replace(b"intactintact", b"brokenbroken"))
        (host.local / "failed-start").touch()
        await host.start()
        assert await host.sql("SELECT count(*) FROM t") == [(495,)]


async def test_the_instance_reads_the_same_records_as_pg_waldump(host_folder):
    async with EngineHost(host_folder) as host:
        await host.start(
            checkpoint_timeout="1h",
            wal_level="logical",
            full_page_writes="on",
            wal_compression="on",
            autovacuum="off",  # its WAL could be flushed up to the middle of a record
        )
        nested = "BEGIN; SAVEPOINT a; UPDATE t SET i = 0; COMMIT"
        for each in (_TABLE, _INDEX, _CHANGE, "SELECT pg_switch_wal()", nested):
            await host.sql(each)
        ((end,),) = await host.sql("SELECT pg_current_wal_flush_lsn()::text")
        await host.kill()
        data, control, records = host.engine._server.data, await host.engine._server.control(), []
        await (await ReplayFiles.of(data, control)).read_wal(records.append, end=lsn_bytes(end))
    part = ("-p", data.path, "-s", control["Latest checkpoint's REDO location"], "-e", end)
    lines = (await output_of(host.binaries.folder / "pg_waldump", *part)).splitlines()
    assert [
        (it.position, [(f"{block.relation}", f"{block.number}") for block, *_ in it.references])
        for it in records
    ] == [
        (lsn_bytes(re.search(r"lsn: (\S+),", line)[1]), re.findall(r"/(\d+) (?:fork \w+ )?blk (\d+)", line))
        for line in lines
        if "SWITCH" not in line
    ]


@pytest.mark.parametrize(
    "compression", ["pglz", *(pytest.param(it, marks=long) for it in ("off", "lz4", "zstd"))]
)
async def test_a_filter_passes_few_records_and_all_that_a_recovery_needs(host_folder, compression):
    async with EngineHost(host_folder) as host:
        await host.start(
            checkpoint_timeout="1h", autovacuum="off", wal_level="logical", wal_compression=compression
        )
        await host.sql("CREATE TABLE users (id serial); INSERT INTO users DEFAULT VALUES")
        await host.sql("CREATE DATABASE copy TEMPLATE main OID 20001")
        await host.sql("CREATE DATABASE gone OID 20002")
        async with await host.connect() as session:
            await session.execute(
                f"{_TABLE}; {_INDEX}; CREATE UNLOGGED TABLE u (id serial); SET synchronous_commit = off"
            )
            await session.execute(
                "DO $$ BEGIN FOR n IN 1..50000 LOOP INSERT INTO users DEFAULT VALUES; COMMIT; END LOOP; END $$"
            )
            for each in (
                "DELETE FROM t",
                "DROP TABLE t",
                "SELECT pg_switch_wal()",
                "RESET synchronous_commit",
            ):
                await session.execute(each)
            control = await host.engine._server.control()
            await session.execute("SELECT pg_create_physical_replication_slot('keeps_wal', true)")
            await session.execute("SELECT pg_backup_start('nightly', true)")
            await session.execute("DROP DATABASE gone")
        await host.kill()
        files, everything, filtered = await ReplayFiles.of(host.engine._server.data, control), [], []
        await files.read_wal(everything.append)
        await files.read_wal(filtered.append, RecordFilter(Hazards.KINDS))
        expected, found = _fed(Hazards(2**64), everything), _fed(Hazards(2**64), filtered)
        assert vars(found) == vars(expected)
        assert [each.database for each in found.sequences] == [20001] and len(found.init_forks) == 2
        assert 20002 in map(invalid_database, filtered)
        await files.read_wal((plan := ReplayPlan(2**64, 2**64)).add, RecordFilter(plan.KINDS, found.owners))
        assert plan.destroyed == _fed(ReplayPlan(2**64, 2**64), everything).destroyed
        assert len(filtered) < len(everything) / 50 or not native.has()


def _fed(search, records):
    for each in records:
        search.add(each)
    return search
