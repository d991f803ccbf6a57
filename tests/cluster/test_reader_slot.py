"""What a PostgreSQL writer does for its readers never overrides users' slots and settings, and has a bound."""

import pytest

from db_instance.engines.engine import DesiredParameters
from db_instance.engines.postgres.replication import reader_slot
from tests.harness.engine_host import EngineHost, nothing
from volume.limits import MIB

pytestmark = pytest.mark.long


@pytest.fixture
async def host(tmp_path):
    async with EngineHost(tmp_path) as host:
        yield host


async def _restart(host, **settings):
    await host.kill()
    engine = host.new_engine(**settings)
    await engine.prepare(DesiredParameters())
    await engine.initialise()
    await engine.start(nothing)
    await engine.ready()


async def _slots(host, *positions):
    """Return the amount of WAL that each slot keeps, once the writer knows these positions of readers."""
    host.engine.keep_log_for_readers(positions)
    await host.engine.activity()
    return dict(
        await host.sql("SELECT slot_name, pg_current_wal_lsn() - restart_lsn FROM pg_replication_slots")
    )


async def test_the_slot_has_a_limit_and_gives_way_to_users(host, monkeypatch):
    monkeypatch.setattr(reader_slot, "KEPT_BYTES_MAX", 8 * MIB)
    await _restart(host, max_replication_slots="2")
    assert not await _slots(host, 0)  # a reader of an older release
    assert await _slots(host, 1)
    assert not (await host.engine.check_upgrade(host.binaries, is_major=True)).obstacles
    await host.sql("SELECT pg_switch_wal(), pg_create_restore_point('a') FROM generate_series(1, 5)")
    assert 8 * MIB <= (await _slots(host, 1))["sixfold_readers"] < 12 * MIB

    await host.sql("SELECT pg_create_physical_replication_slot('mine')")
    assert await _slots(host, 1) == await _slots(host, 1) == {"mine": None}
    await host.sql("SELECT pg_drop_replication_slot('mine')")
    assert await _slots(host, 1)
    assert not await _slots(host)

    for setting in ("max_replication_slots = 0", "wal_level = minimal"):
        await host.sql("ALTER SYSTEM RESET ALL")
        await _restart(host)
        assert await _slots(host, 1)
        await host.sql(f"ALTER SYSTEM SET {setting}")
        await _restart(host)
        assert not await _slots(host, 0)


async def test_feedback_is_on_only_in_the_primary_region_of_a_new_database(host):
    await _restart(host)
    await _restart(host)
    assert await host.sql("SHOW hot_standby_feedback") == [("on",)]
    await host.engine.apply(DesiredParameters(awaits_accounts=False))
    assert await host.sql("SHOW hot_standby_feedback") == [("off",)]
    (host.volume / "standby-feedback").unlink()  # as in a database of an older release
    await _restart(host)
    assert await host.sql("SHOW hot_standby_feedback") == [("off",)]
