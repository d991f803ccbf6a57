"""MySQL on a plain folder: settings, and clients from beyond loopback."""

import ssl
from dataclasses import replace

import pymysql
import pytest

from cluster.settings.parameters import ClusterParameters
from db_instance.engines.engine import DesiredParameters, EngineError
from db_instance.engines.mysql.binaries import check_settings, find_binaries
from db_instance.engines.mysql.server import Mysql
from runtime.clock import RealClock
from runtime.tls.certificates import self_signed
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.own_network import OTHER_ADDRESS, own_network

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("work_mem", "3", "unknown variable 'work_mem=3'"),
        ("max_connections", "many", "max_connections"),
        ("innodb_buffer_pool_size", "lots", "innodb.buffer.pool.size"),
        ("sql_mode", "nonsense", "nonsense"),
        ("sync-binlog", "0", "relies on sync_binlog=1"),
    ],
)
def test_a_wrong_setting_is_refused_before_any_start(name, value, words) -> None:
    with pytest.raises(EngineError, match=words):
        check_settings(find_binaries(None), {name: value})


@pytest.mark.parametrize(
    "settings", [{"character-set-server": "latin1"}, {"collation_server": "utf8mb4_bin"}]
)
def test_a_character_set_or_a_collation_may_be_chosen_alone(settings) -> None:
    assert check_settings(find_binaries(None), settings) is None


async def test_beyond_loopback_a_password_and_tls_are_needed(tmp_path) -> None:
    key, certificate, password = tmp_path / "own.key", tmp_path / "own.crt", "it's a \\ secret;"
    for file, content in zip((key, certificate), self_signed(), strict=True):
        file.write_text(content)
    tls = ssl.create_default_context(cafile=certificate)
    tls.check_hostname = False
    with own_network():
        async with EngineHost(tmp_path, addresses=("127.0.0.1", OTHER_ADDRESS)) as host:
            settings = {"ssl_cert": str(certificate), "ssl_key": str(key)}
            place = replace(host.place, password=password)
            host.engine = engine = Mysql(place, find_binaries(None), settings, RealClock())
            await engine.initialise()
            await engine.start(nothing)
            await engine.ready()

            async def log_in(**options) -> None:
                (await host.connect_to_mysql(OTHER_ADDRESS, **options)).close()

            await log_in(password=password, ssl=tls)
            for wrong in (
                {"password": password, "ssl_disabled": True},
                {"password": "guess", "ssl": tls},
                {"ssl": tls},
            ):
                with pytest.raises(pymysql.OperationalError, match="1045"):
                    await log_in(**wrong)
    assert "secret" not in (host.local / "log/mysql.log").read_text()


async def test_a_new_full_text_index_after_a_crash_leaves_the_others_complete(tmp_path) -> None:
    tables = {"plain": "", "`é%s```": "INVISIBLE"}
    async with EngineHost(tmp_path) as host:

        async def restart():
            host.engine = engine = Mysql(host.place, find_binaries(None), {}, RealClock())
            await engine.initialise()
            await engine.start(nothing)
            await engine.ready()
            return await host.connect_to_mysql("127.0.0.1", database="main", autocommit=True)

        with await restart() as session:
            for table, option in tables.items():
                session.query(f"CREATE TABLE {table} (a text, b text, c text, FULLTEXT f (a, b) {option})")
                session.query(f"INSERT {table} (a) VALUES ('cats'), ('more cats')")
        host.engine.kill()
        await host.engine.ended
        with await restart() as session:
            for table in tables:
                session.query(f"ALTER TABLE {table} ADD FULLTEXT (c)")
                session.query(f"ALTER TABLE {table} ALTER INDEX f VISIBLE")
                search = f"SELECT 1 FROM {table} WHERE MATCH (a, b) AGAINST ('cats' IN BOOLEAN MODE)"
                assert session.query(search) == 2, table


async def test_undo_survives_an_empty_truncation_marker_and_follows_max_connections(tmp_path) -> None:
    async with EngineHost(tmp_path) as host:
        host.engine = engine = Mysql(host.place, find_binaries(None), {}, RealClock())
        await engine.initialise()
        (marker := host.volume / "data/undo_1_trunc.log").touch(0o666)
        await engine.start(nothing)
        await engine.ready()
        assert not marker.exists()
        more, own = ("max_connections", "2048"), ("innodb_rollback_segments", "9")
        for settings, segments in (((more,), 16), ((own, more), 9), ((more,), 16), ((), 4)):
            await engine.apply(DesiredParameters(ClusterParameters(settings=settings)))
            assert await engine._server.session.value("@@innodb_rollback_segments") == segments
