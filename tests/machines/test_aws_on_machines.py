"""`aws_s3`, clones for pull requests and global clusters on three machines with TLS."""

import json

import boto3
import psycopg
import pytest

from runtime.aws.signature import REGION, read_access_key
from tests.harness.global_member import PASSWORD, Member
from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import grow
from tests.harness.s3 import s3_with_private_ca
from tests.harness.s3_engine import export, import_

pytestmark = [needs_root, pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    """Three machines, a host that is not one of them, and the superuser's password."""
    with hosts(4, tmp_path_factory.mktemp("logs")) as (*machines, runner):
        first = machines[0]
        password = grow(machines, "--api", f"{first.address}:5457")
        poll_until(
            lambda: len((first.status().get("metadata") or {}).get("members", ())) == 3,
            "etcd",
        )
        yield machines, runner, password


def test_another_machine_imports_a_large_export_over_https(deployment, tmp_path):
    machines, _, password = deployment
    first, rows = machines[0], "SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, 30000) n"
    with s3_with_private_ca(tmp_path, first.bridge_address, host=first.bridge_address) as environment:
        access = ("--import-from", "all", "--export-to", "s3://bucket/machines")
        first.must(
            "extensions", "s3", *access, "--endpoint", environment["AWS_ENDPOINT_URL_S3"], env=environment
        )
        (tmp_path / "ca.pem").unlink()
        with connect(machines, password, timeout_s=60) as session:
            session.execute("CREATE EXTENSION aws_s3 CASCADE")
            with session.cursor().copy(f"COPY ({rows}) TO STDOUT") as copy:
                size = sum(map(len, copy))
            assert export(session, rows, "machines/large") == (30000, 1, size)
        first.must("failover")
        with connect(machines, password, timeout_s=60) as session:
            session.execute("CREATE TEMP TABLE t (n int, a text)")
            assert import_(session, "t", "machines/large").startswith("30000 rows")
            assert not session.execute(f"{rows} EXCEPT TABLE t").fetchall()


def test_a_clone_token_works_from_another_host(deployment):
    machines, runner, _ = deployment
    machines[0].must("sql", "CREATE ROLE app LOGIN PASSWORD 'of the source'")
    token = json.loads(machines[0].must("tokens", "create", "ci", "--clones-of", "main", "--json"))["token"]
    ci = {"SIXFOLD_TOKEN": token, "SIXFOLD_CONTROL": ",".join(each.address for each in machines[1:])}
    command = ("clone", "pr-1", "--login", "app", "--reuse", "--json")
    made, again = (json.loads(runner.must(*command, env=ci)) for _ in range(2))
    assert again["reused"] and again["url"] == made["url"]
    runner.must("clusters", "reset", "pr-1", env=ci)
    for each in machines:
        with psycopg.connect(made["url"], host=each.address) as session:
            assert session.execute("SELECT current_user").fetchone() == ("app",)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(made["url"], password="of the source")
    assert runner.run("failover", env=ci).returncode != 0
    runner.must("clusters", "delete", "pr-1", env=ci)
    assert "pr-1" not in machines[0].must("clusters")


def _until_instance_has(member, rows):
    """On several machines, only an instance's own port is sure to reach a secondary."""
    place = member.rds.describe_db_instances(DBInstanceIdentifier=member.name)["DBInstances"][0]["Endpoint"]
    login = {"user": "keeper", "password": PASSWORD, "dbname": "shop", "autocommit": True}
    with psycopg.connect(host=place["Address"], port=place["Port"], **login) as session:
        query = "SELECT count(*), pg_is_in_recovery() FROM numbers"
        poll_until(lambda: session.execute(query).fetchone() == (rows, True), "the new row")


def test_a_global_cluster_switches_over_and_back(deployment):
    first, name, engine = deployment[0][0], "atlas", "aurora-postgresql"
    key = read_access_key(first.folder / "api/credentials")
    rds, other = (
        boto3.Session(key.id, key.secret, region_name=region).client(
            "rds",
            endpoint_url=f"https://{first.address}:5457",
            verify=str(first.folder / "tls/authority.crt"),
        )
        for region in (REGION, "eu-west-1")
    )
    rds.create_global_cluster(GlobalClusterIdentifier=name, Engine=engine, DatabaseName="shop")
    one = Member(rds, name, engine, MasterUsername="keeper", MasterUserPassword=PASSWORD, Port=6000)
    one.add_instance()
    one.sql("CREATE TABLE numbers AS SELECT 0 AS n")
    two = Member(other, name, engine, SourceRegion=REGION, Port=6100)
    two.add_instance()
    for number, (primary, secondary) in enumerate([(two, one), (one, two)], 1):
        poll_until(primary.is_connected, "replication")
        rds.switchover_global_cluster(GlobalClusterIdentifier=name, TargetDbClusterIdentifier=primary.arn)
        poll_until(secondary.is_connected, "the switchover")
        primary.sql(f"INSERT INTO numbers VALUES ({number})")
        _until_instance_has(secondary, number + 1)
