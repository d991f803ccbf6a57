"""`aws_s3` and clones for pull requests on two machines with TLS."""

import json

import psycopg
import pytest

from tests.harness.hosts import connect, hosts, needs_root, poll_until
from tests.harness.joining import grow
from tests.harness.s3 import s3_with_private_ca
from tests.harness.s3_engine import export, import_

pytestmark = [needs_root, pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    """Two machines, a host that is not one of them, and the superuser's password."""
    with hosts(3, tmp_path_factory.mktemp("logs")) as (*machines, runner):
        yield machines, runner, grow(machines)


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
        poll_until(lambda: first.run("failover").returncode == 0, "a failover", 120)
        with connect(machines, password, timeout_s=60) as session:
            session.execute("CREATE TEMP TABLE t (n int, a text)")
            assert import_(session, "t", "machines/large").startswith("30000 rows")
            assert not session.execute(f"{rows} EXCEPT TABLE t").fetchall()


def test_a_clone_token_works_from_another_host(deployment):
    machines, runner, _ = deployment
    machines[0].must("sql", "CREATE ROLE app LOGIN PASSWORD 'of the source'")
    token = json.loads(machines[0].must("tokens", "create", "ci", "--clones-of", "main", "--json"))["token"]
    ci = {"SIXFOLD_TOKEN": token, "SIXFOLD_CONTROL": machines[0].address}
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
