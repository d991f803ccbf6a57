"""MySQL's binary logs stay within the history budget, unless the user has chosen their retention."""

import pytest

from cluster.engine import EngineName
from db_instance.engines.mysql.replication.binlog_budget import BinlogBudget
from db_instance.engines.mysql.sessions import SqlSession
from runtime.clock import RealClock
from runtime.sql.mysql import connect_async
from tests.harness.real_cluster import Cluster
from tests.harness.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

_LIMIT = 2**20
"""Six copies of this are a quarter of the budget."""


@pytest.fixture(scope="module")
def mysql(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("binlog"), engine=EngineName.MYSQL)
    try:
        cluster.up("--aurora-defaults", "--readers", "1")
        cluster.must("sql", "CREATE TABLE t (id serial PRIMARY KEY, body longblob)")
        yield cluster
    finally:
        cluster.down()


def _run(cluster, *statements):
    with cluster.connect() as session:
        return [session.execute(each).fetchall() for each in statements][-1]


def _fill_logs(cluster):
    _run(cluster, *["INSERT INTO t (body) VALUES (repeat('x', 400000))", "FLUSH BINARY LOGS"] * 5)


def _log_bytes(cluster):
    return sum(row[1] for row in _run(cluster, "SHOW BINARY LOGS"))


def test_the_oldest_logs_are_purged_and_the_reader_keeps_up(mysql):
    _fill_logs(mysql)
    mysql.must("nodes", "set", "--history-budget", "24MiB")
    try:
        wait_until(lambda: _log_bytes(mysql) <= _LIMIT, "the purge", 400, 2.0)
    finally:
        mysql.must("nodes", "set", "--history-budget", "25%")
    assert _log_bytes(mysql) > _LIMIT / 2
    _fill_logs(mysql)
    assert mysql.unequal_readers() == []


@pytest.mark.parametrize(("hours", "is_configured"), [("12", False), ("NULL", True)])
async def test_a_chosen_retention_holds(mysql, monkeypatch, hours, is_configured):
    monkeypatch.chdir(mysql.folder.data_dir("db1") / "mysql/run")
    session = SqlSession(lambda: connect_async(unix_socket="mysql.sock", user="root"))
    budget = BinlogBudget(session, RealClock(), lambda: is_configured)
    budget.bytes_max = _LIMIT

    async def is_purged():
        for _ in range(2):
            await budget.reconcile(has_aurora_defaults=True)
        return _log_bytes(mysql) <= _LIMIT

    _fill_logs(mysql)
    _run(mysql, f"CALL mysql.rds_set_configuration('binlog retention hours', {hours})")
    try:
        assert not await is_purged()
    finally:
        _run(mysql, "CALL mysql.rds_set_configuration('binlog retention hours', NULL)")
    is_configured = False
    assert await is_purged()
