"""A MySQL import's settings, refusals and advice, and the checks of an upgrade, through the command line."""

import json
import time

import pytest

from cluster.engine import EngineName
from tests.exact import mysql_judge as judge
from tests.exact import mysql_seeds as seeds
from tests.exact.mysql_generator import TRIGGER_BODIES
from tests.exact.mysql_servers import VERSIONS, plain_mysql, run
from tests.harness.real_cluster import Cluster
from tests.harness.versions import by_version
from tests.harness.waiting import wait_until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with seeds.deployment(tmp_path_factory.mktemp("mysql")) as running:
        yield running


def _error(cluster, name):
    [writer] = json.loads(cluster.must("status", "--json", "--cluster", name))["instances"]
    return writer["importing"]["error"]


@pytest.mark.long
def test_the_advice_works_and_a_refused_cut_over_changes_nothing(cluster):
    with plain_mysql() as source:
        source.reset({"event_scheduler": "OFF"})
        source.run(
            "CREATE TABLE t (n int PRIMARY KEY AUTO_INCREMENT)",
            "INSERT INTO t VALUES (1)",
            "CREATE EVENT forgotten ON SCHEDULE EVERY 1 SECOND DO DELETE FROM t",
        )
        arguments = seeds.import_arguments(cluster, source, "shop")
        assert "event forgotten" in cluster.must(*arguments)
        with source.root() as root:
            run(root, "ALTER EVENT shop.forgotten COMMENT 'of root'")
        assert "definer of event forgotten" in cluster.run("cut-over", "shop").stdout
        source.run("XA START 'x'", "INSERT INTO t VALUES (2)", "XA END 'x'", "XA PREPARE 'x'")
        source.run("SET sql_mode = NO_ENGINE_SUBSTITUTION", "CREATE TABLE unsafe (n int) ENGINE=MyISAM")
        wait_until(lambda: "Convert or drop" in _error(cluster, "shop"), lambda: _error(cluster, "shop"), 60)
        source.run("DROP TABLE unsafe")
        with source.root() as root:
            run(root, "XA COMMIT 'x'")
        cluster.must(*arguments, "--restart")
        source.run("BEGIN", "INSERT INTO t VALUES (50)", "ROLLBACK")
        with seeds.session_in(cluster, "shop") as session:
            run(session, "CREATE INDEX extra ON shop.t (n)")
            before = judge.describe(session)
            refusal = cluster.run("cut-over", "shop")
            assert refusal.returncode == 1 and "+KEY `extra`" in refusal.stdout
            assert judge.describe(session) == before
            cluster.must("cut-over", "shop", "--accept", "table shop.t")
            run(session, "INSERT INTO t VALUES (NULL)")
            assert judge.query(session, "SELECT n FROM t ORDER BY n") == [(1,), (2,), (51,)]
            assert judge.settings(session)["event_scheduler"] == "OFF"
            assert judge.query(session, "SELECT user FROM mysql.user WHERE user = 'app'") == []
    cluster.must("clusters", "delete", "shop")


def _xa(name, *tables):
    return [f"XA START '{name}'", *(f"INSERT INTO {it} VALUES (7)" for it in tables), f"XA END '{name}'"]


_MIGRATION = (
    *(f"CREATE TRIGGER g{at} AFTER INSERT ON t FOR EACH ROW {it}" for at, it in enumerate(TRIGGER_BODIES)),
    "/*!50003 CREATE*/ /*!50017 DEFINER=app*/ /*!50003 TRIGGER h BEFORE INSERT ON t FOR EACH ROW"
    " BEGIN SAVEPOINT s; INSERT INTO other.t VALUES (1); INSERT INTO audit VALUES (1); END */",
    "INSERT INTO t VALUES (1)",
    "-- no longer needed\nDROP TRIGGER g0",
    "/*!50032 DROP TRIGGER IF EXISTS h */",
    "DROP TRIGGER IF EXISTS absent",
    "CREATE /* new */ TRIGGER i BEFORE DELETE ON t FOR EACH ROW BEGIN DO 0; DO 1; END",
    "CREATE OR REPLACE VIEW v AS SELECT 1 AS n; ALTER VIEW v AS SELECT n FROM t; RENAME TABLE v TO w",
    "RENAME TABLE t TO u, u TO t; ALTER TABLE t FORCE",
    "CREATE PROCEDURE p() DO 0; ALTER PROCEDURE p COMMENT 'x'; DROP PROCEDURE p",
    "ALTER EVENT e DISABLE",
    "CREATE TRIGGER other.g BEFORE INSERT ON other.t FOR EACH ROW DO 0; DROP TRIGGER other.g",
    "CREATE VIEW other.v AS SELECT n FROM t; CREATE PROCEDURE other.p() DO 0",
    "CREATE TABLE other.copy LIKE t",
    *_xa("a", "t"),
    "XA COMMIT 'a' ONE PHASE",
    *_xa("b", "other.t"),
    "XA COMMIT 'b' ONE PHASE",
    *_xa("c", "other.t", "t"),
    "XA PREPARE 'c'",
    "XA COMMIT 'c'",
    *_xa("d"),
    "XA PREPARE 'd'",
    "XA ROLLBACK 'd'",
)


@pytest.mark.parametrize("version", by_version(*VERSIONS))
def test_triggers_and_xa_transactions_are_followed(cluster, version):
    name = f"xa{version.replace('.', '')}"
    with plain_mysql(version) as source:
        source.reset()
        source.run(
            "CREATE TABLE t (n int); CREATE TABLE audit LIKE t; CREATE DATABASE other; CREATE TABLE other.t LIKE t",
            "CREATE FUNCTION twice(x int) RETURNS int DETERMINISTIC RETURN 2 * x",
            "CREATE EVENT e ON SCHEDULE EVERY 1 YEAR STARTS '2037-01-01' DO DO 0",
        )
        cluster.must(*seeds.import_arguments(cluster, source, name))
        source.run(*_MIGRATION)
        source.run(*_xa("open", "t"), "XA PREPARE 'open'")
        with source.root() as old, seeds.session_in(cluster, name) as new:
            refusal = cluster.run("cut-over", name).stderr
            assert "still changing" in refusal, refusal
            run(old, "XA COMMIT 'open'")
            cluster.must("cut-over", name)
            judge.assert_same(*(judge.describe(it, definitions=False) for it in (old, new)), "the import")
    cluster.must("clusters", "delete", name)


@pytest.mark.long
def test_an_upgrade_names_what_it_would_break(cluster):
    cluster.must(
        "sql",
        "CREATE TABLE links (url text, h char(32) AS (md5(url)) STORED, place point NOT NULL SRID 0, SPATIAL at (place));"
        "CREATE FUNCTION digest(x text) RETURNS text DETERMINISTIC RETURN SHA1 (x);"
        "CREATE TABLE gone (n int); CREATE VIEW broken AS TABLE gone; DROP TABLE gone",
    )
    refusal = " ".join(cluster.run("upgrade", "9").stderr.split())
    for each in (
        "MD5() in the column main.links.h",
        "SHA1() in the routine main.digest",
        "main.links.at",
        "main.broken",
    ):
        assert each in refusal
    cluster.must("sql", "DROP TABLE links; DROP FUNCTION digest; DROP VIEW broken")


@pytest.mark.nightly
def test_a_rehearsal_opens_every_view(tmp_path):
    """No obstacle knows this table, which MySQL 8.4 has removed."""
    cluster = Cluster(tmp_path, deadline_s=600, engine=EngineName.MYSQL, version="8.0")
    try:
        cluster.up()
        cluster.must("sql", "CREATE VIEW spaces AS SELECT engine FROM information_schema.tablespaces")
        assert "main.spaces" in cluster.run("upgrade", "8.4").stderr
        assert "8.0." in cluster.must("sql", "SELECT version(), count(*) FROM spaces")
    finally:
        cluster.down()


@pytest.mark.long
def test_names_come_from_a_server_that_ignores_their_case(cluster):
    def result(*words):
        return json.loads(cluster.must(*words, "--json"))

    with plain_mysql("8.4", "--lower-case-table-names=1") as source:
        source.reset()
        source.run("CREATE TABLE Orders (n int PRIMARY KEY)", "INSERT INTO Orders VALUES (1), (2)")
        arguments = [it.replace("/shop", "/Shop") for it in seeds.import_arguments(cluster, source, "folded")]
        for _ in range(2):
            assert result(*arguments)["source"].endswith("/shop")
        source.run("INSERT INTO Shop.Orders VALUES (3)")
        assert result("cut-over", "folded")["compared"] == {"tables": 1, "rows": 3}
    past = ("--cluster", "folded", "--database", "Shop", f"--at=@{time.time():.6f}")
    with seeds.session_in(cluster, "folded") as session:
        run(session, "SET innodb_ft_enable_stopword = OFF, innodb_ft_user_stopword_table = NULL")
        run(session, "DROP TABLE shop.orders")
        assert result("diff", *past, "--table", "Orders")["tables"][0]["deleted"] == 3
        assert result("restore-table", "ORDERS", *past, "--as", "Orders")["table"] == "orders"
        assert judge.query(session, "TABLE shop.orders") == [(1,), (2,), (3,)]
    cluster.must("clusters", "delete", "folded")


@pytest.mark.long
def test_a_cut_over_is_refused_after_another_result(cluster):
    """The results of these statements depend on more than the binary log carries."""
    with plain_mysql() as source:
        source.reset({})
        source.run("CREATE TABLE t (name varchar(20))", "CREATE TABLE u (id int PRIMARY KEY, text text)")
        cluster.must(*seeds.import_arguments(cluster, source, "unequal"))
        with source.root() as root:
            run(root, "BEGIN", "INSERT shop.t VALUES ('first')")
            source.run("INSERT t VALUES ('second')")
            run(root, "COMMIT", "SET binlog_format = STATEMENT", "INSERT shop.u VALUES (1, uuid())")
        source.run("ALTER TABLE t ADD id bigint AUTO_INCREMENT PRIMARY KEY")
        source.run("SET default_week_format = 3", "CREATE VIEW v AS SELECT week('2021-01-01')")
        refusal = cluster.run("cut-over", "unequal")
        assert refusal.returncode == 1
        for difference in ("rows of shop.t", "rows of shop.u", "view shop.v"):
            assert difference in refusal.stdout
    cluster.must("clusters", "delete", "unequal")


@pytest.mark.parametrize("version", by_version(*VERSIONS))
def test_a_generated_database_survives_import_undo_and_upgrade(cluster, version):
    with plain_mysql(version) as source:
        seeds.commands(cluster, source, VERSIONS.index(version))
