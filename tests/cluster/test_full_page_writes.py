"""PostgreSQL writes full pages once its WAL leaves the deployment."""

import asyncio
import subprocess

import psycopg
import pytest

from cluster.settings.parameters import Sibling
from db_instance.engines.engine import DesiredParameters
from db_instance.engines.postgres.binaries import find_binaries
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until, wait_until_async


async def _writes_full_pages(host):
    await host.engine.activity()
    return await host.sql("SHOW full_page_writes") == [("on",)]


async def test_an_archive_turns_them_on_for_good_but_not_in_a_copy(host_folder):
    async with EngineHost(host_folder) as host:
        await host.start(archive_mode="on", archive_command="true")
        await wait_until_async(lambda: _writes_full_pages(host), interval_s=0.05)
        await host.kill()
        await host.start()
        assert await host.sql("SHOW full_page_writes") == [("on",)]
        await host.kill()
        await (copy := host.new_engine()).take_over(7, 0, nothing)
        await copy.start(nothing)
        await copy.ready()
        assert not await _writes_full_pages(host)


@pytest.mark.long
async def test_another_standby_turns_them_on_but_a_reader_does_not(host_folder):
    async with EngineHost(host_folder) as host:
        engine = await host.start()
        await engine.apply(
            DesiredParameters(own="db1", writer="db1", siblings=(Sibling("db2", "127.0.0.1"),))
        )
        old = "SELECT application_name FROM pg_stat_replication WHERE backend_start < now() - interval '6 s'"

        def stream(name):
            (folder := host_folder / name).mkdir()
            source = f"host=127.0.0.1 port={host.port} user=sixfold application_name={name}"
            program = host.binaries.program("pg_receivewal")
            return subprocess.Popen([program, "--no-loop", "-d", source, "-D", folder])

        receivers = [stream("db2")]
        try:
            await wait_until_async(lambda: host.sql(old), interval_s=0.2)
            assert not await _writes_full_pages(host) and not await _writes_full_pages(host)
            assert not (host.volume / "full-pages.conf").exists()
            receivers.append(stream("standby"))
            await wait_until_async(lambda: _writes_full_pages(host), interval_s=0.2)
        finally:
            for each in receivers:
                each.kill()
                await asyncio.to_thread(each.wait)


@pytest.mark.long
def test_a_standby_of_a_reader_turns_them_on(tmp_path):
    def setting():
        with psycopg.connect(cluster.dsn) as writer:
            return writer.execute("SHOW full_page_writes").fetchone()[0]

    with Cluster(tmp_path) as cluster:
        cluster.up("--copies=1", "--readers=1")
        assert setting() == "off"
        (folder := tmp_path / "wal").mkdir()
        source = f"postgresql://sixfold@{cluster.spec().process('db2').sql}"
        program = find_binaries(None).program("pg_receivewal")
        with subprocess.Popen([program, "-d", source, "-D", folder]) as receiver:
            try:
                wait_until(lambda: setting() == "on", interval_s=0.5)
            finally:
                receiver.kill()
