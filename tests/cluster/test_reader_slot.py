"""What a PostgreSQL writer does for its readers never overrides users' slots and settings, and has a bound."""

import asyncio
import subprocess
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from clients.instance import INSTANCE
from db_instance.engines.engine import DesiredParameters, EngineError
from db_instance.engines.postgres.binaries import find_binaries
from db_instance.engines.postgres.replication import reader_slot
from proto.instance_pb2 import GetReadPointRequest, ReadPoint, StatusReply, StatusRequest
from runtime.programs import package_of
from runtime.rpc.socket_transport import SocketTransport
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until_async
from volume.limits import MIB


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


async def _problem(host):
    return (await host.engine.activity()).reader_log_problem


async def _is_valid(host):
    state = "SELECT wal_status, slot_type, xmin FROM pg_replication_slots WHERE slot_name = 'sixfold_readers'"
    return await host.sql(state) == [("reserved", "physical", None)]


@pytest.mark.long
async def test_the_slot_has_a_limit_and_gives_way_to_users(host, monkeypatch):
    monkeypatch.setattr(reader_slot, "KEPT_BYTES_MAX", 8 * MIB)
    await _restart(host, max_replication_slots="2")
    assert await _slots(host, 1)
    assert not (await host.engine.check_upgrade(host.binaries, is_major=True)).obstacles
    await host.sql("SELECT pg_switch_wal(), pg_create_restore_point('a') FROM generate_series(1, 5)")
    assert 8 * MIB <= (await _slots(host, 1))["sixfold_readers"] < 12 * MIB

    await host.sql("SELECT pg_create_physical_replication_slot('mine')")
    assert await _slots(host, 1) == await _slots(host, 1) == {"mine": None}
    assert "Raise max_replication_slots" in await _problem(host)
    await host.sql("SELECT pg_drop_replication_slot('mine')")
    assert await _slots(host, 1) and not await _problem(host)
    assert not await _slots(host)

    for setting in ("max_replication_slots = 0", "wal_level = minimal", '"WAL_LEVEL" = minimal'):
        await host.sql("ALTER SYSTEM RESET ALL")
        await _restart(host)
        assert await _slots(host, 1)
        await host.sql(f"ALTER SYSTEM SET {setting}")
        await _restart(host)
        assert not await _slots(host, 1)


@pytest.mark.long
async def test_the_slot_returns_after_a_user_has_dropped_taken_or_invalidated_it(host):
    await _restart(host, wal_level="logical")
    drop = "SELECT pg_drop_replication_slot('sixfold_readers')"
    assert await _slots(host, 1)
    await host.sql(f"{drop}, pg_create_physical_replication_slot('sixfold_readers')")
    assert not await _problem(host) and await _is_valid(host)

    await host.sql(f"{drop}, pg_create_logical_replication_slot('sixfold_readers', 'pgoutput')")
    assert "has taken" in await _problem(host)
    (host.local / "failed-start").touch()
    await _restart(host, wal_level="logical")
    assert await _slots(host)  # it is the user's
    await host.sql(drop)
    assert await _slots(host, 1) and not await _problem(host)

    await host.sql("ALTER SYSTEM SET max_slot_wal_keep_size = 0")
    for each in ("SELECT pg_reload_conf()", *["SELECT pg_switch_wal()", "CHECKPOINT"] * 2):
        await host.sql(each)
    assert "max_slot_wal_keep_size" in await _problem(host) and await _is_valid(host)
    assert await _problem(host)
    await _slots(host, (await host.engine.activity()).position)
    assert not await _problem(host)


@pytest.mark.long
async def test_feedback_that_a_client_leaves_in_the_slot_is_removed(host):
    await _restart(host)
    assert await _slots(host, 1)
    ((lsn, xid),) = await host.sql("SELECT pg_current_wal_lsn()::text, txid_current()")
    async with await host.connect(replication="true") as client:
        stream = client.pgconn
        stream.nonblocking = 0
        stream.exec_(f"START_REPLICATION SLOT sixfold_readers {lsn}".encode())
        stream.put_copy_data(b"h" + bytes(8) + xid.to_bytes(4) + bytes(12))
        stream.flush()
        await wait_until_async(lambda: host.sql("SELECT 1 FROM pg_replication_slots WHERE xmin IS NOT NULL"))
        assert "has taken" in await _problem(host)
        stream.finish()
    await wait_until_async(lambda: host.sql("SELECT 1 FROM pg_replication_slots WHERE NOT active"))
    assert not await _problem(host) and await _is_valid(host)


@pytest.mark.long
async def test_the_writer_starts_although_the_slot_is_damaged_or_one_too_many(host):
    await _restart(host, max_replication_slots="30")
    assert await _slots(host, 1)
    await host.sql("SELECT pg_create_physical_replication_slot('s' || n) FROM generate_series(1, 20) n")
    await _restart(host)
    await host.sql("SELECT pg_drop_replication_slot('s' || n) FROM generate_series(1, 20) n")
    assert await _slots(host, 1)
    await host.kill()
    (host.volume / "data/pg_replslot/sixfold_readers/state").write_bytes(b"damaged")
    with pytest.raises(EngineError):
        await _restart(host)
    await _restart(host)
    assert await _slots(host, 1)


@pytest.mark.nightly
async def test_the_slot_does_not_expire_while_a_reader_is_stuck(host):
    package = package_of("postgres", "18")
    await asyncio.to_thread(subprocess.run, package.fetch_command(), check=True)
    host.binaries = find_binaries(package.installed / "bin")
    await _restart(host, idle_replication_slot_timeout="1s")
    assert await _slots(host, 1)
    idle_since = "SELECT inactive_since FROM pg_replication_slots"
    before = await host.sql(idle_since)
    assert not await _problem(host) and await host.sql(idle_since) > before

    await wait_until_async(lambda: host.sql(f"{idle_since} WHERE inactive_since < now() - interval '1 s'"))
    await host.sql("CHECKPOINT")
    assert "idle_replication_slot_timeout" in await _problem(host) and await _is_valid(host)


@pytest.mark.long
async def test_feedback_is_on_only_in_the_primary_region_of_a_new_database(host):
    await _restart(host)
    await _restart(host)
    assert await host.sql("SHOW hot_standby_feedback") == [("on",)]
    await host.engine.apply(DesiredParameters(awaits_accounts=False))
    assert await host.sql("SHOW hot_standby_feedback") == [("off",)]
    (host.volume / "standby-feedback").unlink()  # as in a database of an older release
    await _restart(host)
    assert await host.sql("SHOW hot_standby_feedback") == [("off",)]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path) as made:
        made.up("--copies=1", "--set=wal_level=logical", "--set=max_replication_slots=4")
        yield made


def _report(cluster, role):
    return next(each for each in cluster.status()["instances"] if each.get("role") == role)


@pytest.mark.long
async def test_the_slot_exists_before_a_new_reader_gets_its_read_point(cluster):
    transport = SocketTransport()
    try:
        request = GetReadPointRequest(reader="db9")
        await INSTANCE.ask(transport, cluster.spec().process("db1").address, request, ReadPoint, 30)
    finally:
        await transport.close()
    with psycopg.connect(cluster.dsn) as writer:
        assert writer.execute("SELECT slot_name FROM pg_replication_slots").fetchall() == [
            ("sixfold_readers",)
        ]


@pytest.mark.long
async def test_a_new_reader_gets_the_start_of_a_record_that_is_only_partly_durable(cluster):
    """A reader streams from the start of its snapshot's last record, even if that is several files back."""
    transport, address = SocketTransport(), cluster.spec().process("db1").address
    request = GetReadPointRequest(reader="db9")
    try:
        with psycopg.connect(cluster.dsn, autocommit=True) as writer:
            ((first,),) = writer.execute("SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
            writer.execute("SELECT pg_logical_emit_message(false, 'load', repeat('x', 14000000))")

            async def has_seen_a_part():
                point = await INSTANCE.ask(transport, address, request, ReadPoint, 30)
                return point.position - point.redo > 8 * MIB

            await wait_until_async(has_seen_a_part)
            await INSTANCE.ask(transport, address, request, ReadPoint, 30)
            await INSTANCE.ask(transport, address, StatusRequest(fresh=True), StatusReply, 30)
            writer.execute("CHECKPOINT")
            assert writer.execute("SELECT FROM pg_ls_waldir() WHERE name = %s", [first]).rowcount
    finally:
        await transport.close()


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_logical_slot_on_a_reader_holds_back_only_the_catalogs_or_is_reported(cluster):
    with psycopg.connect(cluster.dsn, autocommit=True) as writer, ThreadPoolExecutor() as pool:
        writer.execute("SELECT pg_create_physical_replication_slot('s' || n) FROM generate_series(1, 3) n")
        writer.execute("ALTER SYSTEM SET primary_slot_name = 'missing'")
        cluster.must("instances", "add")
        assert "Raise max_replication_slots" in " ".join(cluster.must("status").split())
        with psycopg.connect(cluster.dsn, port=cluster.port + 1, autocommit=True) as reader:
            create = "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput') WHERE pg_is_in_recovery()"
            creating = pool.submit(reader.execute, create)
            cluster.until(lambda: writer.execute("SELECT pg_log_standby_snapshot()") and creating.done())
            assert creating.result().rowcount
            ((xid,),) = writer.execute("SELECT pg_current_xact_id()::xid")
            cluster.until(lambda: _report(cluster, "reader").get("holds_vacuum_s"))

            writer.execute("SELECT pg_drop_replication_slot('s' || n) FROM generate_series(1, 3) n")
            apart = "SELECT FROM pg_replication_slots WHERE age(xmin) < age(%(xid)s::xid) AND age(catalog_xmin) >= age(%(xid)s::xid)"
            cluster.until(lambda: writer.execute(apart, {"xid": xid}).rowcount)
            cluster.until(lambda: _report(cluster, "reader").get("holds_vacuum_s") == 0)
            assert not _report(cluster, "writer").get("reader_wal_problem")
            assert reader.execute("SELECT wal_status FROM pg_replication_slots").fetchall() == [("reserved",)]
        cluster.must("instances", "remove", _report(cluster, "reader")["id"])
        cluster.until(lambda: not writer.execute("SELECT FROM pg_replication_slots").rowcount)
