"""Parameters, the master user and reboots reach PostgreSQL on every instance."""

import psycopg
import pytest

from tests.aws.own_cluster import ADMIN, PASSWORD, own_cluster


@pytest.fixture(scope="module")
def own(cluster, rds):
    with own_cluster(cluster, rds, "options", "aurora-postgresql", "aurora-postgresql17") as made:
        yield made


def _everywhere(own, text, **login):
    return {own.sql(text, host, **login) for host in own.hosts()}


def test_the_admin_needs_its_password_and_can_do_what_auroras_can(own):
    assert _everywhere(own, "SELECT current_user", sslmode="require") == {ADMIN}
    for host in own.hosts():
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            own.sql("SELECT 1", host, password="wrong")
    own.sql("CREATE TABLE t (a int); CREATE ROLE app LOGIN; CREATE PUBLICATION p FOR TABLE t")
    own.sql("CREATE EXTENSION vector; CREATE EXTENSION pg_stat_statements")
    own.sql("CREATE DATABASE more")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        own.sql("ALTER SYSTEM SET work_mem = '1MB'")


def test_a_password_of_sql_stays_until_the_api_sets_one(own):
    own.sql(f"ALTER ROLE {ADMIN} PASSWORD 'by-sql-123'")
    own.choose(log_statement="all")
    own.reboot()
    assert _everywhere(own, "SELECT 1", password="by-sql-123") == {1}
    own.modify(MasterUserPassword=PASSWORD)
    assert _everywhere(own, "SELECT 1") == {1}
    logs = "".join(file.read_text() for file in own.cluster.folder.path.glob("*/log/*.log"))
    assert "statement: SELECT 1" in logs and "SCRAM-SHA-256$" not in logs


def test_settings_apply_at_once_or_after_a_reboot(own):
    writer = own.writer()
    own.choose(work_mem="9MB", max_connections="600")
    assert _everywhere(own, "SHOW work_mem") == {"9MB"}
    for report in own.reports():
        assert report["needs_restart"] == ["max_connections"]
    own.reboot()
    assert _everywhere(own, "SHOW max_connections") == {"600"}
    assert [each["needs_restart"] for each in own.reports()] == [[], []]
    assert own.writer() == writer


def test_a_setting_that_stops_the_start_is_left_out(own):
    writer = own.writer()
    unchanged = own.sql("SHOW max_connections")
    own.choose(work_mem="7MB", max_connections=unchanged, shared_preload_libraries="missing")
    own.fail_over()
    assert own.writer() != writer
    assert _everywhere(own, "SHOW work_mem") == {"7MB"}
    assert all('"missing"' in each["options_problem"] for each in own.reports())
    own.choose()
    assert _everywhere(own, "SHOW work_mem") == {"4MB"}
    assert [each["options_problem"] for each in own.reports()] == ["", ""]
