"""Nothing that a superuser sets, renames, drops or forbids keeps PostgreSQL from starting, or from being copied."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.engine import Login, StaleIndex
from db_instance.engines.engine import EngineError, EngineKilled
from db_instance.engines.postgres.startup.trial_start import try_start
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.waiting import wait_until_async


@pytest.fixture
async def host(host_folder: Path) -> AsyncIterator[EngineHost]:
    async with EngineHost(host_folder) as host:
        await host.start()
        yield host


async def _crash_and_start(
    host: EngineHost, owner: int = 0, timelines_used: int = 0, **settings: str
) -> None:
    """Restart as a writer does: a start that finds all logins disabled is followed by a second one."""
    await host.kill()
    for last in (False, True):
        engine = host.new_engine(**settings)
        try:
            await engine.take_over(owner, timelines_used, nothing)
            await engine.start(nothing)
            return await engine.ready()
        except EngineKilled:
            assert not last
            await host.kill()


async def test_minimal_wal_survives_a_crash_a_clone_and_a_backtrack(host: EngineHost) -> None:
    await host.sql("ALTER SYSTEM SET wal_level = minimal")
    await host.sql("CREATE TABLE t (a int)")
    for count, (owner, used) in enumerate([(0, 0), (0, 0), (7, 0), (7, 9)], 1):
        await host.sql("INSERT INTO t VALUES (1)")
        await _crash_and_start(host, owner, used)
        assert await host.sql("SELECT count(*), current_setting('wal_level') FROM t") == [(count, "minimal")]
    activity = await host.engine.activity()
    assert (activity.history, activity.refuses_readers) == (10, "wal_level=minimal")


async def test_no_name_of_a_database_or_role_is_needed(host: EngineHost) -> None:
    await host.sql("CREATE ROLE other SUPERUSER LOGIN")
    await host.sql('CREATE DATABASE "-my shop\'s"')
    for statement in (
        "DROP DATABASE postgres WITH (FORCE)",
        "DROP DATABASE main WITH (FORCE)",
        "ALTER DATABASE template1 RENAME TO pattern",
        "ALTER DATABASE template0 RENAME TO blank",
        'ALTER ROLE sixfold RENAME TO "the böss"',
        "VACUUM FULL pg_database, pg_authid",
    ):
        await host.sql(statement, user="other", dbname="-my shop's")
    await _crash_and_start(host)
    assert (await host.engine.activity()).login == Login("the böss", "-my shop's")
    await host.sql('CREATE DATABASE copied TEMPLATE "-my shop\'s"', user="other", dbname="pattern")


async def test_one_login_is_enabled_if_all_are_disabled(host: EngineHost) -> None:
    await host.sql("UPDATE pg_database SET datallowconn = false; ALTER ROLE sixfold NOLOGIN")
    await _crash_and_start(host, owner=7, timelines_used=3)
    assert await host.sql("SELECT datname FROM pg_database WHERE datallowconn", dbname="postgres") == [
        ("postgres",)
    ]


async def test_the_instance_leaves_a_database_that_is_being_dropped(host: EngineHost) -> None:
    await host.engine.activity()
    dropping = asyncio.create_task(host.sql("DROP DATABASE postgres"))
    while not (await asyncio.wait([dropping], timeout=0.05))[0]:
        await host.engine.activity()
    await dropping


async def test_a_copy_starts_with_the_libraries_and_defaults_of_its_source(host: EngineHost) -> None:
    async with await host.connect() as session:
        for statement in (
            "CREATE EXTENSION pg_stat_statements",
            "CREATE TABLESPACE fast LOCATION ''",
            "CREATE TABLE t TABLESPACE fast AS SELECT 1 AS a",
            "CREATE ROLE humble",
            "ALTER DATABASE postgres SET role = humble",
            "ALTER DATABASE postgres SET statement_timeout = 1",
            "ALTER DATABASE postgres SET local_preload_libraries = missing",
            "ALTER SYSTEM SET shared_preload_libraries = pg_stat_statements",
            "ALTER SYSTEM SET session_preload_libraries = auto_explain",
            "ALTER SYSTEM SET synchronous_standby_names = db2",
            "ALTER SYSTEM SET default_transaction_read_only = on",
        ):
            await session.execute(statement)
    await _crash_and_start(host, owner=7, archive_mode="on", synchronous_standby_names="db3")
    assert await host.sql("SHOW default_transaction_read_only") == [("on",)]
    assert await host.sql("SHOW archive_mode") == [("off",)]
    await host.sql("BEGIN READ WRITE; INSERT INTO t VALUES (2); COMMIT")
    assert await host.sql("SELECT calls FROM pg_stat_statements WHERE query LIKE 'INSERT INTO t%'") == [(1,)]
    await host.sql("LOAD 'libpqwalreceiver'")  # the copy may have subscriptions of its own


async def test_a_trial_start_names_the_setting_that_prevents_a_start(host: EngineHost) -> None:
    for setting, reason in (
        ("shared_preload_libraries = pg_cronn", 'could not access file "pg_cronn"'),
        ("shared_buffers = '4TB'", "shared memory"),
        ("max_connections = 1", "must be less than"),
    ):
        await host.sql(f"ALTER SYSTEM SET {setting}")
        with pytest.raises(EngineError, match=reason):
            await try_start(host.binaries, {}, await host.engine.start_files(), host.local)
        await host.sql("ALTER SYSTEM RESET ALL")
    await host.sql("ALTER SYSTEM SET shared_preload_libraries = pg_cronn")
    await try_start(
        host.binaries, {"shared_preload_libraries": ""}, await host.engine.start_files(), host.local
    )


async def test_no_query_uses_an_index_that_another_icu_has_sorted(host: EngineHost) -> None:
    await host.sql("""
        CREATE TABLE t (id int PRIMARY KEY, word text UNIQUE);
        CREATE INDEX swedish ON t (word COLLATE "sv-x-icu");
        CREATE INDEX partial ON t (id) WHERE word > 'm';
        CREATE INDEX bytes ON t (word COLLATE "C");
        UPDATE pg_database SET datcollversion = '1.2' WHERE datallowconn;
        UPDATE pg_collation SET collversion = '1.2' WHERE collprovider = 'i'""")
    host.binaries = replace(host.binaries, icu="999")
    await _crash_and_start(host, enable_seqscan="off")
    stale = tuple(StaleIndex("main", "public", name) for name in ("partial", "swedish", "t_word_key"))
    assert (await host.engine.activity()).stale_indexes == stale
    plan = "EXPLAIN SELECT * FROM t WHERE word = 'a'"
    assert "t_word_key" not in str(await host.sql(plan))
    await host.sql("CREATE DATABASE newer")
    await host.sql("REINDEX INDEX t_word_key")
    assert "t_word_key" in str(await host.sql(plan))

    async def reports_stale_indexes():
        return (await host.engine.activity()).stale_indexes == stale[:2]

    await wait_until_async(reports_stale_indexes, interval_s=0.05)
