"""Three writers, as docs/guides/multi-writer.md describes them. The tests share one cluster, and leave it healthy."""

import itertools
import json
import os
import random
import re
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path

import pymysql
import pytest

from tests.cluster.multi_writer_cluster import MEMBERS, MultiWriterCluster
from tests.harness.ports import free_ports

_ROOT = Path(__file__).parents[2]
_WAITING = "waiting for the other writers"


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    made = MultiWriterCluster(tmp_path_factory.mktemp("writers"))
    try:
        made.set_up()
        yield made
    finally:
        made.down()


@pytest.fixture
def group(shared):
    yield shared
    shared.until_all_write()
    assert not shared.problems()


def _notes(connection):
    with connection:
        return {text for (text,) in connection.execute("SELECT text FROM note").fetchall()}


def _holding_up(group, id, tables):
    """While this session lasts, the member cannot apply the others' changes to these tables."""
    connection = group.fresh(id)
    connection.execute(f"LOCK TABLES {', '.join(f'{table} READ' for table in tables)}")
    return connection


def _events(group):
    return group.logs()["control"]


@pytest.mark.long
def test_the_endpoint_balances_sessions_and_status_lists_all_writers(group):
    with ExitStack() as stack:
        sessions = [stack.enter_context(group.connect()) for _ in MEMBERS]
        assert len({each.execute("SELECT @@server_uuid").fetchone() for each in sessions}) == 3
    found = json.loads(group.must("status", "--json"))
    assert (found["writer"], found["writer_group"]["writing"]) == (None, list(MEMBERS))
    assert "writers db1 db2 db3" in group.must("status")
    assert "db1, db2, db3" in group.must("endpoints")
    assert "volume of db2" in group.must("clusters")
    with urllib.request.urlopen(f"http://{group.spec().process('db2').metrics}/metrics") as page:
        assert b"sixfold_writers_reachable 3.0" in page.read()


@pytest.mark.long
def test_the_group_continues_without_the_control_plane(group):
    before = group.status()["writer_group"]
    group.kill("control")
    group.must("sql", "INSERT INTO note (text) VALUES ('no control')")
    assert group.status()["writer_group"]["writing"] == list(MEMBERS)
    group.start("control")
    group.until(lambda: group.status()["writer_group"] == before)


@pytest.mark.long
def test_single_writer_operations_are_refused(group):
    for command in (["failover"], ["instances", "add"], ["instances", "remove", "db2"]):
        assert "single-writer copy with `sixfold clone NEW`" in " ".join(group.run(*command).stderr.split())
    assert "cannot delete main" in group.run("clusters", "delete", "main@db2").stderr
    with group.fresh("db1") as connection:
        connection.execute("CREATE TABLE keyless (a int)")
        with pytest.raises(pymysql.Error, match="3098"):
            connection.execute("INSERT INTO keyless VALUES (1)")
        with pytest.raises(pymysql.Error, match="1227"):
            connection.execute("STOP GROUP_REPLICATION")


@pytest.mark.long
def test_the_documented_retry_loop_counts_each_transaction_once(group):
    page = {}
    exec(
        re.search(r"```python\n(.*?)```", (_ROOT / "docs/guides/multi-writer.md").read_text(), re.DOTALL)[1],
        page,
    )
    group.fresh("db1").execute("CREATE TABLE counter (id int PRIMARY KEY, n int)")
    group.fresh("db1").execute("INSERT INTO counter VALUES (1, 0)")
    tries, rare = [], [(1213, ""), (3101, ""), (1180, "Got error 149 - 'Lock deadlock' during COMMIT")]

    def work(cursor):
        tries.append(cursor.execute("UPDATE counter SET n = n + 1"))
        if cursor.connection.host.endswith("11") and rare:  # a run may not meet all three by itself
            raise pymysql.OperationalError(*rare.pop())

    def count(id):
        with group.fresh(id) as connection:
            for _ in range(50):
                page["run_transaction"](connection, work)

    with ThreadPoolExecutor() as pool:
        list(pool.map(count, MEMBERS))
    assert group.fresh("db3").execute("SELECT n FROM counter").fetchone() == (150,)
    assert len(tries) > 153


@pytest.mark.long
def test_a_member_disconnects_a_client_that_blocks_replication(group):
    with _holding_up(group, "db1", ["note"]) as blocker:
        group.write("db2", "held up")
        group.until(lambda: "held up" in _notes(group.instances_of()["db1"]()))
        with pytest.raises(pymysql.OperationalError):
            blocker.execute("SELECT 1")
    has_all = (
        "SELECT gtid_subset(received_transaction_set, @@gtid_executed)"
        " FROM performance_schema.replication_connection_status WHERE channel_name = 'group_replication_applier'"
    )
    for id in MEMBERS:  # otherwise a member would take every short wait for a conflict
        with group.fresh(id) as session:
            assert session.execute(has_all).fetchall() == [(1,)]


@pytest.mark.long
def test_a_clone_has_the_commits_that_the_first_member_has_not_applied(group):
    with _holding_up(group, "db1", ["note"]):
        group.write("db2", "cloned")
        group.must("clone", "dev")
    group.must("instances", "add", "--cluster", "dev")
    group.must("sql", "--cluster", "dev", "CREATE TABLE plain AS SELECT 1 AS no_key")
    assert "cloned" in _notes(group.writer_of("dev")())
    assert not group.unequal_readers("dev")
    group.must("clusters", "delete", "dev")


@pytest.mark.long
def test_a_backtrack_takes_all_members_back_and_the_way_back_has_their_last_commits(group):
    group.write("db1", "before")
    moment, acknowledged = str(datetime.now(UTC)), {id: [] for id in MEMBERS}
    group.write("db1", "after")
    with group.fresh("db1") as session:
        ((abandoned,),) = session.execute("SELECT @@gtid_executed").fetchall()

    def write(id):
        with suppress(pymysql.Error), group.at(id) as session:
            for text in (f"{id} before the backtrack {number}" for number in itertools.count()):
                session.execute("INSERT INTO note (text) VALUES (%s)", (text,))
                acknowledged[id].append(text)

    with ThreadPoolExecutor(len(MEMBERS)) as pool:
        pool.map(write, MEMBERS)
        group.until(lambda: all(len(texts) > 20 for texts in acknowledged.values()))
        back = re.search(r"backtrack '(.*)'", group.must("backtrack", moment))[1]
    for id in MEMBERS:  # MySQL refuses a replica that lacks a purged GTID
        with group.fresh(id) as session:
            assert session.execute(f"SELECT gtid_subset(@@gtid_purged, '{abandoned}')").fetchall()[0][0] == 0
    group.write("db3", "another history")
    assert all(_notes(group.fresh(id)) & {"before", "after"} == {"before"} for id in MEMBERS)
    group.must("backtrack", back)
    assert all(_notes(group.fresh(id)) & {"after", "another history"} == {"after"} for id in MEMBERS)
    assert _notes(group.fresh("db2")) >= set(itertools.chain(*acknowledged.values()))


@pytest.mark.long
def test_isolated_members_form_their_group(group):
    group.must("clusters", "set", "--isolated")
    group.until_all_write()
    group.write("db2", "isolated")
    assert "isolated" in _notes(group.fresh("db3"))


@pytest.mark.long
def test_a_member_whose_log_is_gone_begins_as_a_clone_and_the_backup_continues(group, tmp_path):
    group.must("backups", "enable", str(tmp_path / "backup"), "--wait")
    west = "--dir", str(tmp_path / "west"), "--base-port", str(free_ports(42))
    refused = group.run("regions", "follow", group.spec().endpoint, "--from", str(tmp_path / "backup"), *west)
    assert "cannot have secondary regions" in refused.stderr
    group.kill("db1")
    group.until(lambda: "volume of db1" in group.status()["backup"]["held_by"])
    group.write("db2", "purged")
    for id in ("db2", "db3"):
        assert "purged" in _notes(group.fresh(id))
        socket = group.folder.data_dir(id) / "mysql/run/mysql.sock"
        with pymysql.connect(unix_socket=str(socket), user="root") as root, root.cursor() as cursor:
            cursor.execute("FLUSH LOCAL BINARY LOGS")
            cursor.execute("SHOW BINARY LOG STATUS")
            cursor.execute("PURGE BINARY LOGS TO %s", cursor.fetchone()[:1])
    group.start("db1")
    group.until_all_write()
    assert "began as a copy" in group.must("clusters", "events")
    group.must("backups", "show", "--wait")
    group.must("restore", "--from", str(tmp_path / "backup"), "again")
    assert "purged" in _notes(group.writer_of("again")())
    group.must("clusters", "delete", "again")
    group.must("backups", "disable")


@pytest.mark.long
def test_the_group_waits_only_for_members_that_may_have_the_last_commit(group):
    excused = _events(group).count("writer.excused")
    group.kill("db3")
    group.until(lambda: _events(group).count("writer.excused") > excused)
    group.write("db2", "only two")
    group.kill("db2")
    group.until(lambda: "`sixfold faults restart db2`" in group.status()["trouble"])
    group.start("db3")  # a majority, but not the right one
    group.until(lambda: [each["state"] for each in group.status()["instances"]][::2] == [_WAITING] * 2)
    assert "may have the latest commits" in group.status()["trouble"]
    assert group.refuses_writes("db1") and not group.writing()
    group.kill("db3")
    group.start("db2")
    group.until(lambda: group.writing() == {"db1", "db2"})
    group.start("db3")
    group.until_all_write()
    assert "only two" in _notes(group.fresh("db3"))


@pytest.mark.long
def test_commits_are_merged_when_no_member_has_all_even_from_expired_logs(group):
    tables = {id: f"of_{id}" for id in MEMBERS}
    for table in tables.values():
        group.fresh("db1").execute(f"CREATE TABLE {table} (id int PRIMARY KEY)")
    others = {id: [table for table in tables.values() if table != tables[id]] for id in MEMBERS}
    with ExitStack() as stack:
        for id in MEMBERS:
            stack.enter_context(_holding_up(group, id, others[id]))
        for id in MEMBERS:
            group.at(id).execute(f"INSERT INTO {tables[id]} VALUES (1)")
        group.kill_everything()
    group.up("--set", "binlog_expire_logs_seconds=1")
    for id in MEMBERS:
        assert group.fresh(id).execute(f"SELECT * FROM {', '.join(tables.values())}").fetchall() == [
            (1, 1, 1)
        ]
    group.down()
    group.up("--set", "binlog_expire_logs_seconds=")  # the other tests need the logs


@pytest.mark.timeout(600)
def test_a_cluster_with_data_and_a_reader_becomes_a_group(tmp_path):
    group = MultiWriterCluster(tmp_path)
    try:
        group.up("--readers", "1", "--set", group.dialect.LITTLE_MEMORY)
        group.must("failover")
        group.ledger.set_up()
        assert "`sixfold down` first" in group.run("up", "--writers", "3").stderr
        group.down()
        group.up("--writers", "3")
        assert group.writing() == set(MEMBERS)
        with group.loaded(random.Random(0), 0.05):
            pass  # it waits for acknowledged commits
        assert not group.problems()
    finally:
        group.down()


@pytest.mark.nightly
@pytest.mark.skipif(os.geteuid() != 0, reason="it needs a network namespace")
def test_one_round_of_the_loop():
    subprocess.run(
        [sys.executable, "-m", "tests.cluster.writers_loop", "--rounds", "1"], cwd=_ROOT, check=True
    )
