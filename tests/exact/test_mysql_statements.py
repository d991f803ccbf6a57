"""An import follows statements whose result depends on more than the binary log carries."""

import pytest

from tests.exact import mysql_seeds as seeds
from tests.exact.mysql_servers import plain_mysql, run

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


def test_a_cut_over_is_refused_after_another_result(tmp_path):
    with seeds.deployment(tmp_path) as cluster, plain_mysql() as source:
        source.reset({})
        source.run("CREATE TABLE t (name varchar(20))", "CREATE TABLE u (id int PRIMARY KEY, text text)")
        cluster.must(*seeds.import_arguments(cluster, source, "shop"))
        with source.root() as root:
            run(root, "BEGIN", "INSERT shop.t VALUES ('first')")
            source.run("INSERT t VALUES ('second')")
            run(root, "COMMIT", "SET binlog_format = STATEMENT", "INSERT shop.u VALUES (1, uuid())")
        source.run("ALTER TABLE t ADD id bigint AUTO_INCREMENT PRIMARY KEY")
        source.run("SET default_week_format = 3", "CREATE VIEW v AS SELECT week('2021-01-01')")
        refusal = cluster.run("cut-over", "shop")
        assert refusal.returncode == 1
        for difference in ("rows of shop.t", "rows of shop.u", "view shop.v"):
            assert difference in refusal.stdout
