"""`aws_s3` in a deployment: its access, failover, copies, backups, the API's roles, imports and upgrades."""

import json
from urllib.request import urlopen

import pytest
from psycopg import errors

from tests.harness.api_client import api_client
from tests.harness.real_cluster import Cluster
from tests.harness.s3 import SECRET, s3_server
from tests.harness.s3_engine import export, import_

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def s3():
    with s3_server() as server:
        yield server


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, s3):
    made = Cluster(tmp_path_factory.mktemp("s3"), 600)
    try:
        made.up("--readers", "1", "--aws-fallback", s3.url)
        made.must("extensions", "add", "aws_s3")
        yield made
    finally:
        made.down()


def _refusal(cluster, name="main", key="deployed/x"):
    """Export a row and import it. Return why that is not allowed; empty after a success."""
    with cluster.writer_of(name)() as session:
        session.execute("CREATE TEMP TABLE t (a text)")
        try:
            export(session, f"SELECT '{name}'", key)
            import_(session, "t", key)
        except errors.InsufficientPrivilege as error:
            return str(error)
        assert session.execute("TABLE t").fetchall() == [(name,)]
        return ""


def test_the_access_follows_the_writer_and_excludes_backups(cluster, s3, monkeypatch):
    assert not _refusal(cluster)
    cluster.must("extensions", "s3", "--off")
    assert "may not export" in _refusal(cluster)
    with monkeypatch.context() as patch:
        for name, value in s3.environment.items():
            patch.setenv(name, value)
        allow = ("--import-from", "all", "--export-to", "s3://bucket/deployed/", "--endpoint", s3.url)
        printed = cluster.must("extensions", "s3", *allow, "--json")
        cluster.must("backups", "enable", "s3://bucket/deployed/backup")
    assert json.loads(printed)["export_to"] == ["s3://bucket/deployed"]
    cluster.must("failover")
    assert not _refusal(cluster)
    assert "inside a backup" in _refusal(cluster, key="deployed/backup/x")
    cluster.must("backups", "disable")
    metrics = f"http://{cluster.spec().process('db2').metrics}/metrics"
    cluster.until(lambda: b'sixfold_s3_bytes_total{direction="import"} 5.0' in urlopen(metrics).read())
    assert SECRET not in printed + cluster.must("security", "audit") + "".join(cluster.logs().values())


@pytest.mark.long
def test_a_clone_has_no_access_until_it_gets_roles(cluster):
    assert "Disabled S3 access of aws_s3" in cluster.must("clone", "dev")
    assert "may not export" in _refusal(cluster, "dev")
    rds, role = api_client(cluster), "arn:aws:iam::000000000000:role/"
    rds.add_role_to_db_cluster(DBClusterIdentifier="dev", RoleArn=f"{role}out", FeatureName="s3Export")
    assert "s3Import" in _refusal(cluster, "dev")
    rds.add_role_to_db_cluster(DBClusterIdentifier="dev", RoleArn=f"{role}in", FeatureName="s3Import")
    assert not _refusal(cluster, "dev")
    rds.remove_role_from_db_cluster(DBClusterIdentifier="dev", RoleArn=f"{role}out")
    assert "s3Export" in _refusal(cluster, "dev")
    cluster.must("clusters", "delete", "dev")


@pytest.mark.long
def test_an_import_and_an_upgrade_carry_the_extension_and_its_grants(cluster):
    cluster.must(
        "sql",
        "CREATE ROLE app; GRANT ALL ON ALL FUNCTIONS IN SCHEMA aws_s3 TO app; GRANT USAGE ON SCHEMA aws_s3 TO app",
    )
    cluster.must("import", "moved", "--from", f"postgresql://sixfold@127.0.0.1:{cluster.port}/main", "--once")
    assert not _refusal(cluster, "moved")
    cluster.must("upgrade", "18", "--cluster", "moved")
    assert not _refusal(cluster, "moved")
    with cluster.writer_of("moved")() as session:
        session.execute("SET ROLE app")
        assert export(session, "SELECT 1", "deployed/x") == (1, 1, 2)
