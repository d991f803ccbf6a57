"""Schema changes whose result depends on more than the binary log carries, on servers with their own volumes."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from cluster.engine import EngineName
from tests.cluster.multi_writer_cluster import MEMBERS, MultiWriterCluster
from tests.harness.real_regions import cut, global_database

pytestmark = [pytest.mark.long, pytest.mark.timeout(1500)]

_NUMBERING = "ALTER TABLE t ADD id bigint AUTO_INCREMENT PRIMARY KEY FIRST"
_TABLE = (
    "CREATE TABLE t (id int PRIMARY KEY, name text)",
    "INSERT t VALUES (1, 'about cats'), (2, 'with dogs')",
)
_STOPWORDS = (*_TABLE, "SET innodb_ft_enable_stopword = OFF", "ALTER TABLE t ADD FULLTEXT (name)")
_DIVISION = (
    *_TABLE,
    "SET div_precision_increment = 12",
    "ALTER TABLE t ADD part char(20) AS (id / 3) STORED",
)
_ORDINARY = (
    "CREATE TABLE `é-%s``` (name varchar(20), f float, j json, p point, b blob, at timestamp(6) DEFAULT now(6))",
    "INSERT `é-%s``` (name, f, j, p, b) VALUES ('b', 0.1, '[1]', point(1, 2), x'ff'), ('a', NULL, NULL, NULL, '')",
    "ALTER TABLE `é-%s``` ADD id serial FIRST, ADD big char(20) AS (upper(name)) STORED",
    "ALTER TABLE `é-%s``` ADD FULLTEXT (name)",
    "CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 3",
    "ALTER TABLE busy MODIFY flag bigint",
)


def _run(connect, *statements):
    with connect() as session:
        return [session.execute(each).fetchall() for each in statements][-1]


def _replace_with_copy(connect):
    copy = ("CREATE TABLE fixed LIKE t", "INSERT fixed (id, name) SELECT id, name FROM t")
    _run(connect, *copy, "RENAME TABLE t TO wrong, fixed TO t", "DROP TABLE wrong")


def _number_rows_out_of_commit_order(connect):
    _run(connect, "CREATE TABLE t (name varchar(20))")
    with connect() as first, first.transaction():
        first.execute("INSERT t VALUES ('first')")
        _run(connect, "INSERT t VALUES ('second')")
    _run(connect, _NUMBERING)


@contextmanager
def _writing(connect, *statements):
    """Repeat the statements during the block."""
    done = threading.Event()

    def write():
        with connect() as session:
            while not done.wait(0.1):  # the replicas must be able to keep up
                for each in statements:
                    session.execute(each)

    with ThreadPoolExecutor() as pool:
        writes = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        writes.result()


def _busy_table(connect):
    _run(connect, "CREATE TABLE busy (id serial, flag int)")
    return _writing(connect, "INSERT busy (flag) VALUES (0)", "UPDATE busy SET flag = 1 - flag WHERE id < 20")


def _until_state_has(region, text):
    region.until(lambda: text in region.regions()["members"][1]["state"])


def _assert_ordinary_migrations_are_followed(one, two):
    with _busy_table(one.connect):
        _run(one.connect, *_ORDINARY)
        # This command warns unless the region has compared all tables.
        two.until(lambda: "secondary region" not in two.run("sql", "--at", "now", "DO 1").stderr)
    two.must("regions", "switchover")
    _run(two.connect, "ALTER TABLE busy FORCE")
    one.until(lambda: one.follows(two))
    one.must("regions", "switchover")
    two.until(lambda: two.follows(one))
    assert "replication.mismatch" not in one.logs()["db1"] + two.logs()["db1"]


def test_a_region_follows_migrations_and_stops_at_another_result_until_the_table_is_replaced(tmp_path):
    with global_database(tmp_path, 2, one_way_s=0.02, engine=EngineName.MYSQL) as (one, two):
        _assert_ordinary_migrations_are_followed(one, two)
        local = two.instances_of()["db1"]

        def repair():
            _replace_with_copy(one.connect)
            for each in (one, two):
                each.until(lambda it=each: it.regions()["members"][1]["state"] == "ok")
            assert _run(local, "TABLE t") == _run(one.connect, "TABLE t")
            _run(one.connect, "DROP TABLE t")

        _number_rows_out_of_commit_order(one.connect)
        refused = two.run("regions", "switchover")
        assert refused.returncode and "main.t" in refused.stderr
        for each in (one, two):
            each.until(
                lambda it=each: "the rows of main.t" in " ".join(it.must("clusters", "events").split())
            )
        two.down()
        _run(one.connect, "DELETE FROM t WHERE name = 'first'")
        two.up()
        _until_state_has(two, "stopped replicating")
        assert len(_run(local, "TABLE t")) == 2
        repair()

        _run(one.connect, *_STOPWORDS)
        _until_state_has(one, "the full-text stopword settings of main.t")
        repair()

        _run(one.connect, "SET default_week_format = 3", "CREATE VIEW v AS SELECT week('2021-01-01')")
        _until_state_has(two, "week() in the definition of main.v")
        _run(one.connect, "DROP VIEW v")

        _run(one.connect, *_DIVISION)
        with _writing(one.connect, "UPDATE t SET name = rand() WHERE id = 1"):
            _until_state_has(two, "the rows of main.t")
        cut([one, two])
        refused = two.run("regions", "promote")
        assert refused.returncode and "main.t" in refused.stderr
        forced = two.run("regions", "promote", "--force")
        assert not forced.returncode and "main.t" in forced.stderr
        two.add(1)


def test_a_member_with_another_result_serves_no_clients_until_the_table_is_replaced(tmp_path):
    group = MultiWriterCluster(tmp_path)
    first, second = (lambda: group.fresh("db1")), (lambda: group.fresh("db2"))
    try:
        group.set_up()
        with _busy_table(second):
            _run(second, "ALTER TABLE busy MODIFY flag bigint", "ALTER TABLE note ADD FULLTEXT (text)")
            _run(second, *_TABLE, "DROP TABLE t")

        _run(second, *_DIVISION)
        group.until(lambda: group.writing() == {"db1", "db3"})
        assert group.refuses_writes("db2")
        group.until(lambda: "the rows of main.t" in " ".join(group.must("clusters", "events").split()))
        _replace_with_copy(first)
        group.until_all_write()
        assert not group.problems()

        _run(first, "DROP TABLE t", *_STOPWORDS)
        group.until(lambda: group.writing() == {"db1"})
        group.down()
        group.up()
        states = [each["state"] for each in group.status()["instances"]]
        assert ["stopword settings of main.t" in each for each in states] == [False, True, True]
        _replace_with_copy(first)
        group.until_all_write()
        assert sum(group.logs()[id].count("differs_in") for id in MEMBERS) == 3
    finally:
        group.down()
