"""Options of `sixfold up` that fail, that are fixed at creation, or that cannot be undone."""

import os
import re
from pathlib import Path

import pytest

from cluster.engine import EngineName
from db_instance.engines.engine import DesiredParameters, EngineKilled
from db_instance.engines.mysql.binaries import find_binaries
from db_instance.engines.mysql.server import Mysql
from runtime.clock import RealClock
from runtime.programs import MYSQL
from tests.harness.engine_host import EngineHost, nothing
from tests.harness.real_cluster import Cluster

_NEWER_MYSQL = os.environ.get("SIXFOLD_TEST_NEWER_MYSQL", "")
"""The `bin` directory of MySQL 9 or newer, such as conda-forge's mysql-server."""

_TABLES = """
CREATE TABLE carts (id int PRIMARY KEY);
CREATE TABLE unique_key (id int NOT NULL UNIQUE);
CREATE TABLE plain_child (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES carts (id));
CREATE VIEW a_view AS SELECT 1;
CREATE TABLE visits (page text);
CREATE TABLE nullable_key (id int UNIQUE);
CREATE TABLE cascades (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES carts (id) ON DELETE CASCADE);
CREATE TABLE sets_null (id int PRIMARY KEY, cart int, FOREIGN KEY (cart) REFERENCES carts (id) ON UPDATE SET NULL)
"""


@pytest.fixture
def new_deployment(tmp_path):
    made = []

    def make(engine=EngineName.MYSQL):
        (folder := tmp_path / str(len(made))).mkdir()
        made.append(Cluster(folder, deadline_s=600, engine=engine))
        return made[-1]

    yield make
    for each in made:
        each.down()


def _value(cluster, statement, *options):
    return cluster.must("sql", *options, statement).splitlines()[-1]


@pytest.mark.long
def test_an_option_that_fails_the_start_is_not_saved(new_deployment):
    cluster, bad = new_deployment(EngineName.POSTGRES), ("--set", "shared_preload_libraries=missing")
    first = cluster.run("up", "--detach", "--base-port", str(cluster.port), "--locale", "sv", *bad)
    assert "missing" in first.stderr and not cluster.folder.exists()
    assert cluster.folder.log_file("db1").exists()

    cluster.up("--copies=1", "--locale", "C", "--set", "work_mem=7MB")
    cluster.must("sql", "CREATE TABLE t AS SELECT 4711")
    cluster.down()
    before = cluster.spec()
    assert (
        "not saved" in cluster.run("up", "--detach", "--set", "work_mem=9MB", "--readers", "1", *bad).stderr
    )
    assert cluster.spec().settings == before.settings
    cluster.must("up", "--detach")
    assert "4711" in cluster.must("sql", "TABLE t")


@pytest.mark.long
def test_lower_case_table_names_follows_the_volume_into_copies(new_deployment, tmp_path):
    source, restored, backup = new_deployment(), new_deployment(), str(tmp_path / "backup")
    source.up("--copies=1", "--set", "lower_case_table_names=1")
    source.must("sql", "CREATE TABLE Mixed (a int PRIMARY KEY); INSERT MIXED VALUES (7)")
    source.down()
    source.up("--set", "lower_case_table_names=", "--readers", "1")
    source.must("clone", "copy")
    assert _value(source, "TABLE mIXED", "--cluster", "copy") == "7"
    assert _value(source, "TABLE mIXED", "--instance", "db2") == "7"
    source.must("backups", "enable", backup)
    source.down()

    other = ("--set", "lower_case_table_names=0")
    restored.must("restore", "--from", backup, "new", "--copies=1", "--base-port", str(restored.port), *other)
    assert _value(restored, "TABLE mIXED") == "7"
    restored.until(lambda: "lower_case_table_names=0 is ignored" in restored.must("status"))


@pytest.mark.long
def test_tables_that_a_writer_group_cannot_change_are_named(new_deployment):
    cluster = new_deployment()
    cluster.up("--copies=1")
    cluster.must("sql", _TABLES)
    cluster.down()
    before = cluster.spec()
    refused = cluster.run("up", "--detach", "--writers", "3", "--set", "max_connections=77")
    assert set(re.findall(r"main\.(\w+)", refused.stderr)) == {
        "visits",
        "nullable_key",
        "cascades",
        "sets_null",
    }
    assert refused.returncode == 1 and cluster.spec() == before
    assert "is not running" in cluster.must("down")

    cluster.must("up", "--detach")
    cluster.must("sql", "DROP TABLE visits, nullable_key, cascades, sets_null")
    cluster.down()
    cluster.up("--writers", "3")
    cluster.must(
        "sql", "INSERT carts VALUES (1); INSERT unique_key VALUES (1); INSERT plain_child VALUES (1)"
    )
    assert len(cluster.status()["writer_group"]["writing"]) == 3


@pytest.mark.nightly
@pytest.mark.skipif(not _NEWER_MYSQL, reason="SIXFOLD_TEST_NEWER_MYSQL names no binaries")
def test_an_upgrade_of_mysql_leaves_a_snapshot_that_the_old_version_opens(new_deployment):
    cluster, old = new_deployment(), str(Path(MYSQL.installed, "bin"))
    cluster.up()
    cluster.must("sql", "CREATE TABLE t (a int PRIMARY KEY); INSERT t VALUES (7)")
    cluster.down()
    upgraded = cluster.run("up", "--detach", "--mysql", _NEWER_MYSQL)
    assert upgraded.returncode == 0 and "Older binaries cannot open" in upgraded.stdout
    (snapshot,) = re.findall(r"The snapshot (\S+) keeps", upgraded.stderr)
    assert not _value(cluster, "SELECT version()").startswith("8.4")
    cluster.down()

    assert "cannot downgrade" in cluster.run("up", "--detach", "--mysql", old).stderr
    assert "upgrading its data" not in cluster.run("up", "--detach").stderr
    cluster.must("clusters", "stop", "main")
    cluster.down()
    cluster.up("--mysql", old)
    cluster.must("restore", snapshot, "earlier")
    assert re.fullmatch(r"7\t8\.4\..*", _value(cluster, "SELECT a, version() FROM t", "--cluster", "earlier"))


@pytest.mark.long
async def test_a_volume_of_an_earlier_release_learns_its_lower_case_table_names(tmp_path) -> None:
    async with EngineHost(tmp_path) as host:

        async def start() -> None:
            host.engine = Mysql(host.place, find_binaries(None), {}, RealClock())
            await host.engine.prepare(DesiredParameters())
            await host.engine.start(nothing)
            await host.engine.ready()

        await Mysql(
            host.place, find_binaries(None), {"lower_case_table_names": "1"}, RealClock()
        ).initialise()
        with pytest.raises(EngineKilled, match="lower_case_table_names=1"):  # a writer then starts again
            await start()
        await start()
        with await host.connect_to_mysql() as connection:
            assert connection.cursor().execute("SELECT 1 FROM DUAL WHERE @@lower_case_table_names = 1") == 1
