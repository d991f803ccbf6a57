"""Recovery advances copied sequences although prepared transactions have locked some of them."""

import asyncio
from dataclasses import replace

import pytest

from db_instance.engines.postgres.server import Postgres
from db_instance.engines.progress import EngineProgress
from runtime.clock import RealClock
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.waiting import wait_until_async

_SETTINGS = {"max_prepared_transactions": "1", "max_connections": "20", "checkpoint_timeout": "1h"}
_CLIENT_WAITS = "SELECT 1 FROM pg_locks WHERE NOT granted AND mode = 'RowExclusiveLock'"


async def _crash_with_locks(host, names, statement):
    """Let each sequence return the numbers 1 to 5, the last four without a record. Return the warnings of the recovery."""
    await host.start(**_SETTINGS)
    for name in names:
        await host.sql(f"CREATE SEQUENCE {name}; SELECT nextval('{name}')")
        await host.sql(f"ALTER SEQUENCE {name} START 5")
        await host.sql(f"SELECT nextval('{name}') FROM generate_series(1, 4)")
    await host.sql(f"BEGIN; {statement}; PREPARE TRANSACTION 'migration'")
    await host.kill()
    warnings = []
    place = replace(host.place, progress=EngineProgress(warn=warnings.append))
    host.engine = Postgres(place, host.binaries, _SETTINGS, RealClock())
    await host.engine.start(nothing)
    await host.engine.ready()
    return warnings


async def _next(host, name):
    return (await host.sql(f"SELECT nextval('{name}')"))[0][0]


@pytest.mark.parametrize(
    ("statement", "end"),
    [
        ("DROP SEQUENCE locked", "ROLLBACK"),
        ("ALTER SEQUENCE locked START 6; SELECT nextval('locked')", "COMMIT"),
    ],
)
async def test_a_client_that_waits_for_the_sequence_gets_a_new_number(host_folder, statement, end):
    async with EngineHost(host_folder) as host:
        assert not await _crash_with_locks(host, ("locked", "other"), statement)
        assert await _next(host, "other") > 5
        client = asyncio.create_task(_next(host, "locked"))
        await wait_until_async(lambda: host.sql(_CLIENT_WAITS))
        await host.sql(f"{end} PREPARED 'migration'")
        assert await client > 6


async def test_the_next_start_advances_a_sequence_that_stayed_locked(host_folder):
    async with EngineHost(host_folder) as host:
        await _crash_with_locks(host, ("locked",), "DROP SEQUENCE locked")
        await host.engine.stop(within_s=60)
        await host.engine.ended
        await host.start(**_SETTINGS)
        await host.sql("ROLLBACK PREPARED 'migration'")
        assert await _next(host, "locked") > 5


async def test_only_a_tenth_of_the_connections_wait(host_folder):
    async with EngineHost(host_folder) as host:
        (warning,) = await _crash_with_locks(host, ("a", "b", "c", "other"), "DROP SEQUENCE a, b, c")
        assert "have locked: public.c in main." in warning
        assert await host.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == [(2,)]
        assert await _next(host, "other") > 5
