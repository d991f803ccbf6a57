"""Parameters, the master user and reboots reach MySQL on every instance."""

from functools import partial

import mysql.connector
import pymysql
import pytest
from aws_advanced_python_wrapper import AwsWrapperConnection
from aws_advanced_python_wrapper.errors import FailoverSuccessError

from tests.aws.own_cluster import ADMIN, PASSWORD, own_cluster


@pytest.fixture(scope="module")
def own(cluster, rds):
    with own_cluster(cluster, rds, "my-options", "aurora-mysql", "aurora-mysql8.4") as made:
        yield made


def _sql(own, text, host="", password=PASSWORD):
    found = own.described()
    place = {"host": host or found["Endpoint"], "port": found["Port"], "database": "shop"}
    with pymysql.connect(user=ADMIN, password=password, autocommit=True, **place) as session:
        cursor = session.cursor()
        cursor.execute(text)
        return cursor.fetchone()


def _everywhere(own, text, **login):
    return {_sql(own, text, host, **login) for host in own.hosts()}


def test_the_admin_needs_the_password_that_was_set_last(own):
    assert _everywhere(own, "SELECT current_user()") == {(f"{ADMIN}@%",)}
    _sql(own, "CREATE USER app")
    _sql(own, "SET PASSWORD = 'by-sql-123'")
    own.choose(wait_timeout="100")
    with pytest.raises(pymysql.OperationalError, match="Access denied"):
        _sql(own, "SELECT 1")
    own.modify(MasterUserPassword=PASSWORD)
    assert _everywhere(own, "SELECT 1") == {(1,)}


def test_settings_apply_at_once_or_after_a_reboot(own):
    own.choose(sort_buffer_size="1M", time_zone="Europe/Berlin", max_connections="77", back_log="99")
    asked = "SELECT @@sort_buffer_size, @@time_zone, @@max_connections"
    assert _everywhere(own, asked) == {(1 << 20, "Europe/Berlin", 77)}
    for report in own.reports():
        assert report["needs_restart"] == ["back_log"]
    own.reboot()
    assert _everywhere(own, f"{asked}, @@back_log") == {(1 << 20, "Europe/Berlin", 77, 99)}
    own.choose()
    assert _everywhere(own, asked) == {(262144, "SYSTEM", 500)}


def test_a_setting_that_is_fixed_at_creation_is_ignored(own):
    own.choose(lower_case_table_names="1")
    own.fail_over()
    assert all("lower_case_table_names=1 is ignored" in each["options_problem"] for each in own.reports())
    _sql(own, "CREATE TABLE t (a int PRIMARY KEY)")


@pytest.mark.usefixtures("fresh_wrapper")
def test_awss_wrapper_sees_a_plain_mysql(own):
    found = own.described()
    place = {"host": found["Endpoint"], "port": found["Port"], "user": ADMIN, "password": PASSWORD}
    connect = partial(
        AwsWrapperConnection.connect, mysql.connector.Connect, use_pure=True, autocommit=True, **place
    )
    with connect() as usual:
        assert _read_only(usual) == 0
    with connect(plugins="failover") as reconnecting:
        assert _read_only(reconnecting) == 0
        own.choose()
        own.fail_over()
        with pytest.raises(FailoverSuccessError):
            _read_only(reconnecting)
        assert _read_only(reconnecting) == 0


def _read_only(session):
    cursor = session.cursor()
    cursor.execute("SELECT @@read_only")
    return cursor.fetchall()[0][0]
