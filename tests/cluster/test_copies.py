"""PostgreSQL on a copied data directory: it gives up what belongs to the source, and begins a WAL timeline of its own."""

import asyncio
from pathlib import Path

from db_instance.engines.engine import EngineError
from tests.cluster.engine_host import EngineHost, nothing

_OWNER = 7
_USED = 5


async def _timeline(host: EngineHost) -> int:
    ((name,),) = await host.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
    return int(name[:8], 16)


async def _never() -> None:
    raise EngineError("nothing is to be changed")


async def _serve(host: EngineHost, owner: int, used: int) -> None:
    await host.engine.take_over(owner, used, nothing)
    await host.engine.start(nothing)
    await host.engine.ready()


async def _serve_or_be_killed(host: EngineHost, after_s: float) -> bool:
    """Does it serve?"""
    host.new_engine()
    serving = asyncio.create_task(_serve(host, _OWNER, _USED))
    await asyncio.wait([serving], timeout=after_s)
    if serving.done():
        serving.result()
        return True
    serving.cancel()
    await asyncio.gather(serving, return_exceptions=True)
    await host.kill()
    return False


async def _has_no_empty_history(host: EngineHost) -> None:
    """PostgreSQL may serve clients a moment before."""
    while any(not file.stat().st_size for file in host.volume.glob("data/pg_wal/*.history")):
        await asyncio.sleep(0.01)


def test_it_has_no_slots_no_subscriptions_and_a_new_timeline_however_often_it_is_interrupted(
    host_folder: Path,
) -> None:
    async def run() -> None:
        called = asyncio.Event()
        async with EngineHost(host_folder) as host:
            await host.start()
            await host.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS id")
            await host.sql("SELECT pg_create_physical_replication_slot('of_the_source')")
            publisher = await asyncio.start_server(lambda *_: called.set(), "127.0.0.1")
            port = publisher.sockets[0].getsockname()[1]
            await host.sql(
                f"CREATE SUBSCRIPTION s CONNECTION 'host=127.0.0.1 port={port}' PUBLICATION p"
                " WITH (connect = false, slot_name = 'of_the_source')"
            )
            await host.sql("ALTER SUBSCRIPTION s ENABLE")
            await called.wait()
            await host.kill()
            called.clear()

            after_s = 0.1
            while not await _serve_or_be_killed(host, after_s):
                after_s *= 1.3

            assert await host.sql("SELECT count(*) FROM t") == [(1000,)]
            assert await host.sql("SELECT count(*) FROM pg_replication_slots") == [(0,)]
            assert await host.sql("SELECT subenabled, subslotname FROM pg_subscription") == [(False, None)]
            assert await _timeline(host) > _USED
            await _has_no_empty_history(host)
            assert not called.is_set(), "a subscription has called its publisher"
            assert await host.sql("SHOW dynamic_library_path") == [("$libdir",)]

    asyncio.run(run())


def test_after_a_backtrack_it_has_a_new_timeline_and_no_slots(host_folder: Path) -> None:
    async def run() -> None:
        async with EngineHost(host_folder) as host:
            await host.start(wal_level="logical")
            await host.sql("SELECT pg_create_logical_replication_slot('ahead', 'pgoutput')")
            await host.kill()
            host.new_engine(wal_level="logical")
            await _serve(host, 0, _USED)
            assert (timeline := await _timeline(host)) > _USED
            assert await host.sql("SELECT count(*) FROM pg_replication_slots") == [(0,)]

            await host.kill()
            host.new_engine(wal_level="logical")
            await host.engine.take_over(0, _USED, _never)
            await host.engine.start(nothing)
            await host.engine.ready()
            assert await _timeline(host) == timeline

    asyncio.run(run())


def test_a_second_start_changes_nothing(host_folder: Path) -> None:
    async def run() -> None:
        async with EngineHost(host_folder) as host:
            await host.start()
            await host.kill()
            host.new_engine()
            await _serve(host, _OWNER, 0)
            await host.sql("SELECT pg_create_physical_replication_slot('its_own')")
            await host.kill()
            host.new_engine()
            await host.engine.take_over(_OWNER, 0, _never)
            await host.engine.start(nothing)
            await host.engine.ready()
            assert await host.sql("SELECT count(*) FROM pg_replication_slots") == [(1,)]

    asyncio.run(run())
