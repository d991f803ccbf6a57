"""A MySQL import's settings, refusals and advice, and the checks of an upgrade, through the command line."""

import json

import pytest

from cluster.engine import EngineName
from tests.exact import mysql_judge as judge
from tests.exact import mysql_seeds as seeds
from tests.exact.mysql_servers import plain_mysql, run
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with seeds.deployment(tmp_path_factory.mktemp("mysql")) as running:
        yield running


def _error(cluster, name):
    [writer] = json.loads(cluster.must("status", "--json", "--cluster", name))["instances"]
    return writer["importing"]["error"]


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
    cluster.must("delete", "shop")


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
