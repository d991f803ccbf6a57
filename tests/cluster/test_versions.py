"""Clusters of other versions than the default, and their extensions. These tests download engines."""

import json
import shlex
import subprocess
from pathlib import Path

import pytest

from cluster.engines.software import DEFAULT_SERIES, OFFERED
from tests.cluster.restore_loop import remove, restore
from tests.harness.real_cluster import Cluster
from tests.harness.tools import IS_CI, lacks

_OTHERS = [
    (engine, it) for engine, offered in OFFERED.items() for it in offered if it != DEFAULT_SERIES[engine]
]
_DEBIAN = Path("/usr/lib/postgresql/15")
_DISTANCE = "SELECT round(ST_Distance(ST_Transform(place, 3857), 'SRID=3857;POINT(0 0)')) FROM places"
_PLACES = "CREATE TABLE places AS SELECT 'SRID=4326;POINT(1 0)'::geometry AS place"


@pytest.fixture
def new(tmp_path):
    """Makes a deployment that is stopped after the test."""
    made = []

    def make(**options):
        made.append(Cluster(tmp_path, 600, **options))
        return made[-1]

    yield make
    for each in made:
        each.down()


def _value(connect, query):
    with connect() as session:
        return session.execute(query).fetchone()[0]


def _versions(cluster, name="main"):
    status = json.loads(cluster.must("status", "--json", "--cluster", name))
    return {"+".join([each["engine_version"], *each["extensions"]]) for each in status["instances"]}


@pytest.mark.nightly
@pytest.mark.parametrize(("engine", "series"), _OTHERS)
def test_a_version_serves_through_the_gateway_and_follows_its_data(new, tmp_path, engine, series):
    cluster = new(engine=engine, version=series)
    printed = cluster.must(
        "up",
        "--detach",
        "--base-port",
        str(cluster.port),
        "--engine",
        engine,
        *cluster.version_options,
        "--readers",
        "1",
        "--gateway",
    )
    (release,) = _versions(cluster)
    assert release.startswith(f"{series}.") and release in cluster.must("status")
    client = shlex.split(printed.partition("Connect with:")[2].splitlines()[1])[0]
    assert f" {series}." in subprocess.check_output([client, "--version"], text=True, cwd=tmp_path)
    cluster.must("sql", stdin="CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1);")
    setting, read = ("SET app.x = 7", "SHOW app.x") if engine == "postgres" else ("SET @x = 7", "SELECT @x")
    with cluster.connect() as session:
        session.execute(setting)
        cluster.must("failover")
        assert int(session.execute(read).fetchone()[0]) == 7
        session.execute("INSERT INTO t VALUES (2)")
        if engine == "postgres":
            assert session.execute("SELECT count(*) FROM aurora_replica_status()").fetchone() == (2,)
            session.execute("CREATE EXTENSION vector")
    assert not cluster.unequal_readers()
    cluster.must("snapshots", "create", "kept")
    cluster.must("restore", "kept", "copy")
    assert _versions(cluster, "copy") == {release}
    cluster.must("backups", "enable", str(tmp_path / "backup"), "--wait")
    remove(cluster)
    restore(cluster, tmp_path / "backup")
    assert _versions(cluster) == {release}
    assert _value(cluster.connect, "SELECT sum(n) FROM t") == 3


@pytest.mark.long
def test_postgis_reaches_readers_copies_and_a_machine_that_lacks_it(new, tmp_path, monkeypatch):
    cluster = new()
    cluster.up("--readers", "1")
    added = json.loads(cluster.must("extensions", "add", "postgis", "pg_stat_statements", "--json"))
    assert added["restarted"] == ["db1", "db2"]
    assert json.loads(cluster.must("extensions", "add", "postgis", "--json"))["restarted"] == []
    listed = {each["name"]: each for each in json.loads(cluster.must("extensions", "--json"))}
    assert listed["postgis"]["installed"] == {"main": added["extensions"]["postgis"]}
    cluster.must("sql", _PLACES)
    cluster.until(lambda: "111319" in cluster.run("sql", "--reader", _DISTANCE).stdout)
    cluster.must("failover")
    cluster.must("clone", "copy")
    for name in ("main", "copy"):
        assert _value(cluster.writer_of(name), _DISTANCE) == 111319
        assert _value(cluster.writer_of(name), "SELECT count(*) FROM pg_stat_statements") > 0
    cluster.must("backups", "enable", str(tmp_path / "backup"), "--wait")
    remove(cluster)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "downloads"))
    restore(cluster, tmp_path / "backup")
    assert _value(cluster.connect, _DISTANCE) == 111319
    assert list((tmp_path / "downloads/sixfold").glob("*+postgis/bin/postgres"))


@pytest.mark.nightly
def test_a_package_of_an_older_release_needs_consent(new):
    cluster = new(version="16")
    cluster.up("--readers", "1")
    (before,) = _versions(cluster)
    if (first := cluster.run("extensions", "add", "postgis")).returncode == 0:
        pytest.skip("PostGIS is now built for the newest release")
    assert "--allow-older" in first.stderr and _versions(cluster) == {before}
    cluster.must("extensions", "add", "postgis", "--allow-older")
    cluster.must("sql", _PLACES)
    cluster.until(lambda: "111319" in cluster.run("sql", "--reader", _DISTANCE).stdout)


@pytest.mark.nightly
@pytest.mark.skipif(
    lacks(*(_DEBIAN / f"lib/{it}.so" for it in ("pg_cron", "pg_partman_bgw", "pgaudit", "wal2json"))),
    reason="needs Debian's postgresql-15-cron, -partman, -pgaudit and -wal2json",
)
def test_extensions_of_the_distribution(new):
    cluster = new()
    cluster.up("--postgres", str(_DEBIAN / "bin"), "--readers", "1", "--set", "wal_level=logical")
    assert "your own binaries" in cluster.run("extensions", "add", "postgis").stderr
    assert "no extension 'nonsense'" in cluster.run("extensions", "add", "nonsense").stderr
    cluster.must("extensions", "add", "pg_cron", "pg_partman", "pgaudit")
    cluster.must("failover")
    with cluster.connect() as session:
        session.execute("CREATE TABLE events (id int NOT NULL) PARTITION BY RANGE (id)")
        assert session.execute("SELECT create_parent('public.events', 'id', 'native', '10')").fetchone()[0]
        session.execute("SELECT pg_create_logical_replication_slot('changes', 'wal2json')")
        session.execute("SELECT cron.schedule('* * * * *', 'INSERT INTO events VALUES (7)')")
        session.execute("SET pgaudit.log = 'read'; TABLE events")
        changes = "SELECT string_agg(data, '') FROM pg_logical_slot_peek_changes('changes', NULL, NULL)"
        cluster.until(lambda: '"table":"events_p0"' in (session.execute(changes).fetchone()[0] or ""))
    cluster.until(
        lambda: "AUDIT: SESSION" in (cluster.folder.data_dir("db2") / "log/postgresql.log").read_text()
    )
    cluster.must("clusters", "create", "newer", "--engine-version", "18")
    assert _versions(cluster, "newer").pop().startswith("18.")


@pytest.mark.nightly
def test_debians_extensions_are_downloaded_and_preloaded(new):
    offer = subprocess.run("apt-cache show postgresql-15-cron", shell=True, capture_output=True)
    if offer.returncode and not IS_CI:
        pytest.skip("needs apt with the packages of PostgreSQL 15")
    cluster = new(version="15")
    cluster.up("--readers", "0")
    cluster.must("extensions", "add", "pg_cron", "pg_partman", "pgaudit")
    with cluster.connect() as session:
        session.execute("CREATE TABLE events (id int NOT NULL) PARTITION BY RANGE (id)")
        session.execute("SELECT cron.schedule('* * * * *', 'INSERT INTO events VALUES (7)')")
        assert session.execute("SELECT create_parent('public.events', 'id', 'native', '10')").fetchone()[0]
        session.execute("SET pgaudit.log = 'read'; TABLE events")
    cluster.until(lambda: _value(cluster.connect, "SELECT count(*) FROM events"))
    cluster.until(
        lambda: "AUDIT: SESSION" in (cluster.folder.data_dir("db1") / "log/postgresql.log").read_text()
    )
    assert "pg_cron job 1" in cluster.must("clone", "copy")
