"""Real clusters that follow each other. region_loop.py repeats switchover and promotion under load."""

import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, contextmanager
from pathlib import Path
from urllib.request import urlopen

import psycopg
import pymysql
import pytest
from botocore.exceptions import ClientError

from cluster.engine import EngineName
from tests.cluster.region_loop import Rounds
from tests.harness.api_client import api_client
from tests.harness.real_regions import RealRegion, cut, global_database

each_engine = pytest.mark.parametrize("engine", EngineName)


@pytest.mark.timeout(300)
def test_switchover_promotion_and_the_failback(tmp_path: Path) -> None:
    with global_database(tmp_path, 2) as (one, two):
        two.add(1)  # reaches the primary
        one.must("sql", "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false)")
        assert "Switched over to region2" in two.must("regions", "switchover")
        assert two.status()["instances"][0]["disabled"] == []
        two.add(2)
        one.until_it_has({1, 2})

        cut([one, two])
        two.add(3)
        promoted = one.must("regions", "promote")
        assert "everything that region2 committed up to" in promoted and "Disabled subscription s" in promoted
        one.add(4)
        cut([one, two], is_cut=False)
        two.until_it_has({1, 2, 4})
        assert two.regions()["lost"] == ["lost-3"]


@pytest.mark.long
@each_engine
def test_a_third_region_follows_each_primary(tmp_path: Path, engine) -> None:
    with global_database(tmp_path, 3, engine=engine) as (one, two, three):
        assert (
            "specify one of its secondary regions (region2, region3)"
            in one.run("regions", "switchover").stderr
        )
        three.must("regions", "switchover", "--to", "region2")
        three.add(1)
        for each in (one, three):
            each.until_it_has({1})

        one.down()
        two.add(2)
        three.until_it_has({1, 2})  # it is ahead of the region that will be promoted
        two.kill_everything()
        one.up()
        one.must("regions", "promote")
        one.add(3)
        three.until_it_has({1, 3})
        three.must("regions", "switchover")
        two.up()  # it has missed two changes
        assert 2 not in (two.numbers() or ())
        two.add(4)
        for each in (one, two, three):
            each.until_it_has({1, 3, 4})
        two.must("restore", "lost-4", "old")
        assert two.numbers_in("--cluster", "old") == {1, 2}
        assert "region1 became the primary: promoted" in two.must("clusters", "events")

        three.must("regions", "remove", "region1")
        one.until(lambda: "removed" in one.regions()["trouble"])


def _until_all_follow(primary: RealRegion, regions: list[RealRegion], ledger: Rounds) -> set[int]:
    """Wait until every region has the primary's rows, which include all acknowledged ones. Returns them."""
    with primary.writing() as rows:
        numbers = rows.above(0)
    assert ledger.acknowledged.keys() <= numbers
    for each in regions:
        each.until(lambda it=each: it.follows(primary) and it.numbers() == numbers)
    return numbers


@pytest.mark.nightly
@pytest.mark.timeout(1200)
@each_engine
def test_five_secondary_regions_follow_a_switchover_and_a_promotion(tmp_path: Path, engine) -> None:
    with global_database(tmp_path, 6, engine=engine) as regions:
        ahead, old, new, ahead_and_down, behind, behind_and_down = regions
        ledger, seventh = Rounds(), RealRegion(tmp_path / "region7", 0.0, engine)
        seventh.relay.close()
        source = (ahead.url, "--from", str(tmp_path / "backup"), "--base-port", str(seventh.port))
        assert "at most 5 secondary regions" in seventh.run("regions", "follow", *source).stderr
        behind.must("regions", "set", "--max-lag", "60s")  # a new primary starts with its commits blocked
        with ledger.load(ahead), ledger.load(behind):
            new.must("regions", "switchover", "--to", old.name)
            ledger.until_written(old)
        _until_all_follow(old, regions, ledger)

        with ledger.load(old):
            behind.kill_everything()
            behind_and_down.kill_everything()
            ledger.until_written(old)
        kept = _until_all_follow(old, [new], ledger)
        new.down()
        with ledger.load(old):
            ledger.until_written(old)
        lost = _until_all_follow(old, [ahead, ahead_and_down], ledger) - kept
        ahead_and_down.kill_everything()
        old.kill_everything()
        new.up()
        behind.up()
        assert behind.numbers() < kept
        new.must("regions", "promote")
        ledger.acknowledged = dict.fromkeys(kept, 0.0)
        with ledger.load(new):
            for each in (old, ahead_and_down, behind_and_down):
                each.up()
                assert not lost & (each.numbers() or set())
            with ledger.load(old):  # its endpoint leads to the new primary
                ledger.until_written(old)
        assert not lost & _until_all_follow(new, regions, ledger)
        assert [each for each in regions if each.regions()["lost"]] == [ahead, old, ahead_and_down]
        old.must("restore", "lost-3", "abandoned")
        assert old.numbers_in("--cluster", "abandoned") == kept | lost


@contextmanager
def _after_failovers(folder: Path, engine: EngineName):
    """Two regions with the rows 1 and 2. Each has had a failover and a switchover of its own instances."""
    with global_database(folder, 2, readers=1, engine=engine) as (one, two):
        for number, region in enumerate((one, two), 1):
            region.kill("db1")
            region.until(
                lambda it=region: any(
                    i.get("role") == "writer" and i["id"] == "db2" and i["state"] == "ok"
                    for i in it.status()["instances"]
                )
            )
            region.start("db1")
            region.until(lambda it=region: all(each["state"] == "ok" for each in it.status()["instances"]))
            region.must("failover")
            two.add(number)
        two.until_it_has({1, 2})
        two.until(lambda: two.follows(one))
        yield one, two


def _set_master_password(region: RealRegion, password: str) -> None:
    api_client(region).modify_db_cluster(DBClusterIdentifier="main", MasterUserPassword=password)


def _accepts(region: RealRegion, password: str) -> bool:
    try:
        psycopg.connect(region.dsn, user="admin", password=password).close()
    except psycopg.OperationalError:
        return False
    return True


@pytest.mark.long
def test_a_new_primary_keeps_the_newest_master_password(tmp_path: Path) -> None:
    with global_database(tmp_path, 2) as (one, two):
        _set_master_password(one, "the first one")
        one.until(lambda: _accepts(one, "the first one"))
        two.must("regions", "switchover")
        _set_master_password(two, "the second one")
        two.until(lambda: _accepts(two, "the second one"))
        with pytest.raises(ClientError, match="has the passwords of its primary"):
            _set_master_password(one, "without effect")

        one.must("regions", "switchover")
        one.must("clusters", "set", "main", "--set", "max_connections=99")  # applied after the accounts
        one.until(lambda: api_client(one).describe_db_clusters()["DBClusters"][0]["Status"] == "available")
        assert _accepts(one, "the second one") and not _accepts(one, "the first one")
        _set_master_password(one, "the third one")
        one.until(lambda: _accepts(one, "the third one"))


def _assert_refusals_and_reads(one: RealRegion, two: RealRegion) -> None:
    assert "`sixfold regions switchover`, which loses no data" in two.run("regions", "promote").stderr
    with urlopen(f"http://{two.spec().control.metrics}/metrics") as metrics:
        assert b'sixfold_region_lag_seconds{region="region2"}' in metrics.read()
    for region in (one, two):
        assert "sixfold clone NEW --at" in region.run("backtrack", "1 second ago").stderr
        assert region.numbers_in("--at", "now") == {1, 2}


@pytest.mark.long
@each_engine
def test_a_lag_limit_blocks_commits_only_until_the_region_leaves(tmp_path: Path, engine) -> None:
    with ThreadPoolExecutor() as pool, _after_failovers(tmp_path, engine) as (one, two):
        _assert_refusals_and_reads(one, two)
        two.must("regions", "set", "--max-lag", "1s")
        cut([one, two])
        pool.submit(one.add, 3)
        # Commits may also have been blocked for a moment before the cut, and the status may still say so.
        one.until(lambda: (one.regions()["members"][1]["lag_s"] or 0) > 5)
        one.until(lambda: one.regions()["members"][0]["holds_commits"])
        held = pool.submit(one.add, 4)
        with one.writing() as rows:
            one.until(lambda: rows.waiting_commits(engine) > 0)
        assert "Commits are blocked" in one.must("status") and not held.done()
        cut([one, two], is_cut=False)
        held.result()
        two.until_it_has({1, 2, 3, 4})
        two.until(lambda: two.follows(one))

        if engine is EngineName.POSTGRES:
            one.must("sql", "CREATE SUBSCRIPTION s CONNECTION '' PUBLICATION p WITH (connect = false)")
            two.until(
                lambda: (
                    "rows=1" in two.must("sql", "--reader", "SELECT 'rows=' || count(*) FROM pg_subscription")
                )
            )
        assert ("Its slot belongs to the source" in two.must("regions", "remove")) == (
            engine is EngineName.POSTGRES
        )
        for number, region in ((5, one), (6, two)):
            region.add(number)
            region.until_it_has({1, 2, 3, 4, number})
            with region.writing() as rows:  # MySQL keeps its logs by their age alone
                region.until(lambda: engine is EngineName.MYSQL or rows.kept_logs() == 0)
            region.must("backtrack", "1 second ago")


@pytest.mark.long
def test_an_interrupted_switchover_leaves_one_primary(tmp_path: Path) -> None:
    with ThreadPoolExecutor() as pool, global_database(tmp_path, 2, one_way_s=0.4) as (one, two):
        for number, kills in enumerate((True, False), 1):
            control = one.pids()["control"]
            switching = pool.submit(one.run, "regions", "switchover")
            one.until(lambda: "handing over" in one.status()["instances"][0]["state"])
            cut([one, two])
            if kills:
                os.kill(control, signal.SIGKILL)
            switching.result()
            cut([one, two], is_cut=False)
            one.must("up", "--detach")
            one.until(lambda: two.follows(one) or one.follows(two))
            if one.follows(two):  # the interruption came after the decision
                one.must("regions", "switchover")
            one.add(number)
            two.add(10 * number)
        for each in (one, two):
            each.until_it_has({1, 10, 2, 20})


def _as_root_of_mysql(region: RealRegion, *statements: str) -> None:
    run_dir = region.folder.data_dir("db1") / "mysql/run"  # too long for a socket address
    with chdir(run_dir), pymysql.connect(unix_socket="mysql.sock", user="root") as root:
        for statement in statements:
            root.query(statement)


def _assert_mysql_continues_after_a_stop_and_a_lock(one: RealRegion, two: RealRegion) -> None:
    _as_root_of_mysql(two, "STOP REPLICA")
    one.add(1)
    two.until_it_has({1})
    with two.instances_of()["db1"]() as blocker:
        blocker.execute("LOCK TABLES numbers READ")
        one.add(2)
        two.until_it_has({1, 2})


@pytest.mark.long
@each_engine
def test_a_secondary_that_needs_deleted_log_says_how_to_replace_it(tmp_path: Path, engine) -> None:
    with global_database(tmp_path, 2, engine=engine) as (one, two):
        if engine is EngineName.MYSQL:
            _assert_mysql_continues_after_a_stop_and_a_lock(one, two)
        two.down()
        one.add(3)
        if engine is EngineName.MYSQL:
            _as_root_of_mysql(one, "FLUSH BINARY LOGS", "PURGE BINARY LOGS BEFORE now() + INTERVAL 1 DAY")
        else:
            advance = "SELECT pg_replication_slot_advance('sixfold_region_region2', pg_current_wal_lsn())"
            with one.connect() as session:
                for statement in 3 * ["SELECT pg_switch_wal()", "CHECKPOINT", advance]:
                    session.execute(statement)
        two.up()
        for each in (two, one):
            each.until(lambda it=each: "`sixfold regions follow`" in it.regions()["members"][1]["state"])
        two.down()
        shutil.rmtree(two.folder.path)
        own = ("--own-url", two.url, "--base-port", str(two.port))
        two.must("regions", "follow", one.url, "--from", str(tmp_path / "backup"), *own)
        two.until_it_has({1, 2, 3} if engine is EngineName.MYSQL else {3})
