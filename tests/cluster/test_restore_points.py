"""A restore, a clone or a snapshot has every commit up to the point that it reports, or it fails."""

from pathlib import Path

import pytest

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from sixfold.temporary.folders import reserved_ports, temporary_folder
from sixfold.testing import temporary_cluster
from tests.harness.real_regions import RealRegion, cut, global_database
from tests.harness.tools import lacks

_OTHER_POSTGRES = Path("/usr/lib/postgresql/15/bin")


def _restored(region: RealRegion, *source: str) -> set[int]:
    region.must("restore", *source, "copy")
    numbers = region.numbers_in("--cluster", "copy")
    region.must("clusters", "delete", "copy")
    return numbers


@pytest.mark.long
@pytest.mark.parametrize("engine", EngineName)
def test_copies_of_a_region_have_its_rows_after_each_change_of_role(tmp_path: Path, engine) -> None:
    first, second = (("--from", str(tmp_path / name)) for name in ("backup", "second"))
    with global_database(tmp_path, 2, engine=engine) as (one, two):
        if engine is EngineName.MYSQL:
            _check_a_snapshot_waits_for_the_relay_log(one, two)
        assert "region2 has no backup" in one.run("regions", "switchover").stderr
        two.add(1)
        one.must("backups", "show", "--wait")
        assert _restored(one, *first) == {1}

        one.must("clone", "dev")  # its WAL is on a timeline that its control file does not name yet
        assert one.numbers_in("--cluster", "dev") == {1}
        one.must("clusters", "delete", "dev")

        two.must("backups", "enable", second[1], "--wait")
        cut([one, two])
        two.add(2)
        assert "may lack" in one.run("snapshots", "create", "behind").stderr
        promoted = one.run("regions", "promote")
        assert promoted.returncode == 0 and "no backup" not in promoted.stderr
        one.add(3)
        one.must("backups", "show", "--wait")
        assert _restored(one, *first) == {1, 3}

        cut([one, two], is_cut=False)
        two.until_it_has({1, 3})
        one.add(4)
        two.must("snapshots", "create", "back")
        two.must("backups", "show", "--wait")
        assert _restored(two, "back") == _restored(two, *second) == {1, 3, 4}
        assert two.numbers_in("--at", "now") == {1, 3, 4}
        assert _restored(two, "lost-3") == {1, 2}


def _check_a_snapshot_waits_for_the_relay_log(primary: RealRegion, secondary: RealRegion) -> None:
    with secondary.instances_of()["db1"]() as blocker:
        blocker.execute("LOCK TABLES numbers READ")  # the instance disconnects it after a while
        primary.add(9)
        warning = secondary.run("snapshots", "create", "late").stderr
    assert _restored(secondary, "late") == {9} or "may lack" in warning
    secondary.until_it_has({9})
    primary.must("sql", "DELETE FROM numbers")
    secondary.until_it_has(set())
    secondary.until(lambda: secondary.follows(primary))


@pytest.mark.long
def test_a_copy_that_cannot_replay_its_whole_wal_does_not_serve(tmp_path: Path) -> None:
    with (
        temporary_cluster("--copies=1", "--set", "checkpoint_timeout=1h") as cluster,
        cluster.connect() as session,
    ):
        cluster.run("backups", "enable", str(tmp_path / "backup"))
        session.execute("CREATE TABLE t (n int)")
        files = []
        for number in range(3):
            session.execute("INSERT INTO t VALUES (%s)", [number])
            files += session.execute("SELECT pg_walfile_name(pg_switch_wal())").fetchone()
        session.execute(f"COPY (SELECT WHERE false) TO PROGRAM 'rm pg_wal/{files[1]} && sync pg_wal'")
        cluster.run("backups", "show", "--wait")
        for command in (["clone", "dev"], ["backups", "verify"]):
            with pytest.raises(CommandFailed, match="ended recovery before the last WAL record"):
                cluster.run(*command)


@pytest.mark.long
def test_verify_notices_that_the_newest_log_is_missing(tmp_path: Path) -> None:
    with temporary_cluster("--copies=1") as cluster, cluster.connect() as session:
        cluster.run("backups", "enable", str(tmp_path / "backup"), "--wait")
        session.execute("CREATE TABLE t (n int)")
        cluster.run("backups", "show", "--wait")
        cluster.run("clusters", "stop", "main")
        cluster.run("backups", "show", "--wait")
        for piece in (tmp_path / "backup").glob("log/*/*"):
            piece.unlink()
        with pytest.raises(CommandFailed, match="the cluster has uploaded commits up to"):
            cluster.run("backups", "verify", "--no-restore")


@pytest.mark.nightly
@pytest.mark.skipif(lacks(_OTHER_POSTGRES), reason="needs Debian's PostgreSQL 15")
def test_restores_use_the_binaries_of_the_deployment(tmp_path: Path) -> None:
    url = str(tmp_path / "backup")
    with temporary_cluster("--postgres", str(_OTHER_POSTGRES)) as cluster:
        cluster.run("backups", "enable", url, "--wait")
        assert "answered a query" in cluster.run("backups", "verify")
        with reserved_ports() as port, temporary_folder() as new:
            cluster.run("restore", "--from", url, "--dir", str(new.folder), "--base-port", str(port), "main")
            assert " 15." in new.run("sql", "SHOW server_version")
