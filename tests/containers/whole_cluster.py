"""The container with a whole cluster. It needs Docker and the image, so pytest runs this file only by its name."""

import gzip
import os
from contextlib import ExitStack, nullcontext
from pathlib import Path

import psycopg
import pymysql
import pytest
from testcontainers.core.container import DockerContainer

from sixfold.testing import CommandFailed
from sixfold.testing.cluster import Cluster
from sixfold.testing.containers import SixfoldContainer
from sixfold.testing.drivers import rows
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.timeout(600)

_IMAGE = os.environ.get("SIXFOLD_IMAGE", "sixfold")
_SCRIPTS = "/docker-entrypoint-initdb.d"


def _rows(cluster: Cluster, query: str = "TABLE t ORDER BY 1") -> list[object]:
    with cluster.connect() as session:
        return [value for (value,) in session.execute(query)]


def _check_password_is_needed(cluster: Cluster) -> None:
    for way in ({}, {"user": "sixfold"}, {"replication": "true"}):
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(cluster.url, password="wrong", **way)


def _start_again(box: SixfoldContainer, awaited: bytes = b"Sixfold runs:") -> None:
    before = box.get_logs()[0].count(awaited)
    box.get_wrapped_container().start()
    wait_until(lambda: box.get_logs()[0].count(awaited) > before, awaited.decode())


def test_data_and_password_last_through_failover_clone_backtrack_and_restart() -> None:
    box = SixfoldContainer(_IMAGE, username='A "b', password=" s3cret'\"\\$ä\n%s:@ ", dbname="my shop")
    with box.with_command("postgres -c work_mem=7MB"):
        cluster = box.cluster
        cluster.run("sql", stdin="CREATE TABLE t AS SELECT 1;")
        assert _rows(cluster, "SHOW work_mem") == ["7MB"]
        assert b"(1 row)" in box.exec(["psql", "-U", box.username, box.dbname, "-c", "TABLE t"]).output
        _check_password_is_needed(cluster)
        cluster.run("failover")
        _check_password_is_needed(cluster)
        with cluster.clone() as clone:
            _check_password_is_needed(clone)
            before = clone.now()
            assert _rows(clone, "DELETE FROM t RETURNING *") == _rows(cluster) == [1]
            clone.backtrack(before)
            assert _rows(clone) == [1]
        cluster.kill_writer()
        assert _rows(cluster) == [1]
        assert box.exec(["grep", "-rl", "s3cret", "/data"]).output == b""
        box.get_wrapped_container().stop(timeout=60)
        assert box.wait() == 0
        _start_again(box)
        assert _rows(box.cluster) == [1]


def test_a_failed_or_killed_first_start_is_repeated(tmp_path: Path) -> None:
    (tmp_path / "1.sql").write_text(
        "CREATE TABLE t AS SELECT 1; ALTER SYSTEM SET max_files_per_process = 999"
    )
    (tmp_path / "2.sql.gz").write_bytes(gzip.compress(b"INSERT INTO t VALUES (2)"))
    (last := tmp_path / "3.sh").write_text("false\ntrue")
    box = SixfoldContainer(_IMAGE).with_volume_mapping(tmp_path, _SCRIPTS).with_command("--readers 0")
    with ExitStack() as stack:
        stack.callback(box.stop)
        with pytest.raises(CommandFailed, match=r"3\.sh failed"):
            box.start()
        last.write_text("sleep infinity")
        _start_again(box, b"3.sh")
        with pytest.raises(psycopg.OperationalError):
            box.cluster.connect()
        assert box.exec("pg_isready").exit_code != 0
        box.get_wrapped_container().kill()
        box.wait()
        last.write_text('psql -U "$POSTGRES_USER" -c "INSERT INTO t VALUES (3)"')
        _start_again(box)
        assert _rows(box.cluster) == [1, 2, 3]
        assert _rows(box.cluster, "SHOW max_files_per_process") == ["999"]
        _check_password_is_needed(box.cluster)


@pytest.mark.parametrize(
    ("missing", "advice"),
    [("devices", b"--device /dev/fuse"), ("cap_add", b"--cap-add"), ("password", b"-e POSTGRES_PASSWORD")],
)
def test_one_line_says_what_is_missing(missing: str, advice: bytes) -> None:
    rights = {"devices": ["/dev/fuse"], "cap_add": ["SYS_ADMIN"], "security_opt": ["apparmor=unconfined"]}
    rights.pop(missing, None)
    with DockerContainer(_IMAGE, **rights) as box:
        assert box.wait() == 1
        (line,) = box.get_logs()[1].splitlines()
        assert advice in line


def _check_mysql_needs_a_password(host: str, port: int) -> None:
    """MySQL gives an unknown account a random plugin, and refuses it with 1524 if that one is not loaded."""
    for user in ("sixfold", "root"):
        for password in ("", "wrong"):
            with pytest.raises(pymysql.OperationalError, match=r"Access denied|1524"):
                pymysql.connect(host=host, port=port, user=user, password=password)


@pytest.mark.parametrize("user", ["sixfold", "o'shop"])
def test_mysql_keeps_its_data_and_password(tmp_path: Path, user: str) -> None:
    (tmp_path / "1.sql").write_text("CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1)")
    (tmp_path / "2.sh").write_text('mysql -u sixfold "$MYSQL_DATABASE" -e "INSERT INTO t VALUES (2)"')
    box = SixfoldContainer(_IMAGE, engine="mysql", username=user, password="s3cret'%s ä", dbname="my shop")
    with box.with_volume_mapping(tmp_path, _SCRIPTS).with_env("MYSQL_ROOT_PASSWORD", "of root"):
        cluster = box.cluster
        pymysql.connect(host=cluster.host, port=cluster.port, user="root", password="of root").close()
        _check_mysql_needs_a_password(cluster.host, cluster.port)
        assert box.exec(["sh", "/opt/sixfold/deploy/container/health.sh"]).exit_code == 0
        cluster.run("failover")
        with cluster.clone() as clone:
            _check_mysql_needs_a_password(clone.host, clone.port)
        box.get_wrapped_container().stop(timeout=60)
        _start_again(box)
        with box.cluster.connect() as session:
            assert rows(session, "TABLE t") == [(1,), (2,)]
            with pytest.raises(pymysql.OperationalError, match="denied"):
                rows(session, "DELETE FROM mysql.global_grants")
            rows(session, "CREATE TABLE own (n int)")
            for statement in ("CREATE DATABASE my_shop", "CREATE USER other", "TABLE mysql.user"):
                with nullcontext() if user == "sixfold" else pytest.raises(pymysql.Error, match="denied"):
                    rows(session, statement)
        box.cluster.run("clusters", "create", "other", "--engine", "postgres")
        with pytest.raises(psycopg.OperationalError, match="password"):
            psycopg.connect(
                host=box.cluster.host, port=box.get_exposed_port(5502), user="sixfold", dbname="main"
            )


def test_a_mysql_cluster_beside_postgres_admits_nobody_without_a_password() -> None:
    with SixfoldContainer(_IMAGE).with_command("--readers 0") as box:
        assert box.exec(["sh", "/opt/sixfold/deploy/container/health.sh"]).exit_code == 0
        box.cluster.run("clusters", "create", "other", "--engine", "mysql")
        _check_mysql_needs_a_password(box.cluster.host, box.get_exposed_port(5501))
