"""A secondary region never copies a PostgreSQL database again from a template that has changed."""

import asyncio
import os
import shutil
import signal
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import psycopg
import pytest

from cluster.engine import EngineName
from db_instance.engines.engine import NotYet
from db_instance.engines.postgres.binaries import find_binaries
from db_instance.engines.postgres.files.data import DataDirectory
from db_instance.engines.postgres.replication.database_copies import unsafe_copy
from proto.status_pb2 import ClusterStatus
from sixfold.display.disabled import print_disabled
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.plain_servers import plain_server
from tests.harness.ports import free_ports
from tests.harness.real_regions import global_database
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.long


def _count(region, instance, database):
    host, port = region.spec().process(instance).sql.split(":")
    with psycopg.connect(region.dsn, host=host, port=port, dbname=database) as session:
        return session.execute("SELECT count(*) FROM t").fetchone()[0]


def _copy_and_change_template(primary, secondary):
    with primary.connect() as main, secondary.instances_of()["db1"]() as standby:
        standby.execute("ALTER SYSTEM SET checkpoint_timeout = '1h'")
        standby.execute("SELECT pg_reload_conf()")
        main.execute("CREATE DATABASE seed")
        with psycopg.connect(primary.dsn, dbname="seed") as seed:
            seed.execute("CREATE TABLE t AS SELECT generate_series(1, 100)")
        main.execute("CHECKPOINT")
        primary.add(1)
        secondary.until_it_has({1})
        standby.execute("CHECKPOINT")  # or recovery would create the template again, too
        main.execute("CREATE DATABASE shop TEMPLATE seed STRATEGY file_copy")
        with psycopg.connect(primary.dsn, dbname="seed") as seed:
            seed.execute("TRUNCATE t")
        main.execute(
            "CREATE DATABASE other TEMPLATE seed STRATEGY file_copy"
        )  # its replay writes the template
    primary.add(2)
    secondary.until_it_has({1, 2})


def test_a_new_reader_and_a_restarted_writer_have_the_copied_rows(tmp_path):
    with global_database(tmp_path, 2) as (primary, secondary):
        _copy_and_change_template(primary, secondary)
        secondary.must("instances", "add")
        assert _count(secondary, "db2", "shop") == 100
        secondary.must("faults", "kill", "db1")
        secondary.until(lambda: secondary.status()["writer"] == "db2" and secondary.follows(primary))
        secondary.start("db1")  # the reader endpoint waits for a reader
        primary.add(3)
        secondary.until_it_has({1, 2, 3})
        assert (_count(secondary, "db2", "shop"), _count(secondary, "db2", "seed")) == (100, 0)


@pytest.fixture
def plain_pair():
    """The URL of a primary, and a session and the data directory of its standby."""
    user, port = "nobody" if os.geteuid() == 0 else None, free_ports(1)
    programs = find_binaries(None).folder.resolve()
    with plain_server(EngineName.POSTGRES) as url, TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        copy = [programs / "pg_basebackup", "-d", url, "-D", "data", "-RN", "-c", "fast"]
        subprocess.run(copy, cwd=folder, user=user, check=True)
        serve = [programs / "postgres", "-D", "data", "-p", str(port), "-h", "127.0.0.1", "-k", "", "-F"]
        with subprocess.Popen([*serve, "--checkpoint_timeout=1h"], cwd=folder, user=user) as server:
            try:
                ready = [programs / "pg_isready", "-qh", "127.0.0.1", "-p", str(port)]
                wait_until(lambda: subprocess.run(ready).returncode == 0)
                with psycopg.connect(url, port=port, autocommit=True) as standby:
                    yield url, standby, Path(folder) / "data"
            finally:
                server.send_signal(signal.SIGQUIT)


async def test_a_start_is_unsafe_from_a_change_of_the_template_until_the_restartpoint(
    plain_pair, tmp_path, capsys
):
    url, standby, path = plain_pair

    async def read(name, part=None):
        return file.read_bytes() if (file := path.parent / name).exists() else None

    async def problem_after(database, statement):
        with psycopg.connect(url, dbname=database, autocommit=True) as session:
            session.execute(statement)
            end = session.execute("SELECT pg_current_wal_flush_lsn()").fetchone()
        wait_until(lambda: standby.execute("SELECT pg_last_wal_replay_lsn() >= %s", end).fetchone()[0])
        data, binaries = DataDirectory(path, read), find_binaries(None)
        return await unsafe_copy(data, await data.control_data(binaries))

    change = "CREATE TABLE t (); DROP TABLE t"  # its replay advances the minimum recovery point
    assert not await problem_after("postgres", "CREATE DATABASE shop STRATEGY file_copy OID 77777")
    assert not await problem_after("shop", change)
    assert "OID 77777" in await problem_after("template1", change)
    await problem_after(
        "postgres", "CREATE DATABASE child TEMPLATE shop STRATEGY file_copy IS_TEMPLATE true OID 77778"
    )
    async with EngineHost(tmp_path) as clone:
        await asyncio.to_thread(shutil.copytree, path, clone.volume / "data")
        if os.geteuid() == 0:
            subprocess.check_call(["chown", "-R", ":".join(map(str, clone.place.owner)), clone.volume])  # noqa: ASYNC221
        await clone.engine.take_over(7, 0, nothing)
        disabled = [each._asdict() for each in clone.engine._primary._takeover.disabled]
        await clone.engine.start(nothing)
        await clone.engine.ready()
        login = {"user": psycopg.conninfo.conninfo_to_dict(url)["user"], "dbname": "postgres"}
        for wrong in ("shop", "child"):
            with pytest.raises(psycopg.OperationalError, match="invalid database"):
                await clone.connect(**login | {"dbname": wrong})
            await clone.sql(f"DROP DATABASE {wrong}", **login)
        assert await clone.sql("SELECT datname FROM pg_database WHERE datconnlimit = -2", **login) == []
    print_disabled(ClusterStatus(instances=[{"report": {"disabled": disabled}}]))
    assert "Warning: recovery copies the database with OID 77777" in capsys.readouterr().out
    standby.execute("CHECKPOINT")
    assert not await problem_after("template1", change)

    control = await DataDirectory(path, read).control_data(find_binaries(None))
    with pytest.raises(NotYet, match="cannot search the WAL"):
        await unsafe_copy(DataDirectory(path / "missing", read), control)
