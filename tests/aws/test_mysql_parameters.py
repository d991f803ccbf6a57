"""Parameters, the master user and reboots reach MySQL on every instance."""

import json
from functools import partial

import mysql.connector
import pymysql
import pytest
from aws_advanced_python_wrapper import AwsWrapperConnection
from aws_advanced_python_wrapper.errors import FailoverSuccessError

from tests.aws.own_cluster import ADMIN, PASSWORD, own_cluster
from tests.harness.console_http import link_of, send, sign_in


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


def test_a_production_group_is_accepted(own, rds):
    own.choose(
        binlog_format="ROW",
        performance_schema="1",
        character_set_client="utf8mb4",
        aurora_parallel_query="OFF",
        tmp_table_size="LEAST({DBInstanceClassMemory/4},20971520)",
    )
    assert _everywhere(own, "SELECT @@tmp_table_size") == {(20 << 20,)}
    assert [own.state_of(each) for each in own.instances] == ["available"] * 2
    listed = rds.describe_db_cluster_parameters(DBClusterParameterGroupName=own.name, Source="user")[
        "Parameters"
    ]
    idle = [each["ParameterName"] for each in listed if "no effect" in each.get("Description", "")]
    assert idle == ["aurora_parallel_query", "character_set_client"]


def test_the_data_api_and_the_console_use_tls_when_it_is_required(own, aws, cluster):
    own.choose(require_secure_transport="ON")
    own.modify(EnableHttpEndpoint=True)
    login = json.dumps({"username": ADMIN, "password": PASSWORD})
    secret = aws("secretsmanager").create_secret(Name="my-tls", SecretString=login)["ARN"]
    target = {"resourceArn": own.described()["DBClusterArn"], "secretArn": secret}
    cipher = "SHOW STATUS LIKE 'Ssl_version'"
    assert "TLSv1" in str(aws("rds-data").execute_statement(**target, sql=cipher)["records"])
    session = sign_in(cluster, link_of(cluster))
    assert "TLSv1" in str(send(cluster, "/console/do/sql", {"cluster": own.name, "sql": cipher}, session)[1])
    aws("secretsmanager").delete_secret(SecretId=secret, ForceDeleteWithoutRecovery=True)
    own.choose()


def test_the_admin_has_the_defaults_and_procedures_of_aurora(own):
    _sql(own, "CREATE USER capture IDENTIFIED BY 'a password'")
    _sql(own, "GRANT SELECT, RELOAD, SHOW DATABASES, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO capture")
    methods = f"SELECT group_concat(DISTINCT plugin) FROM mysql.user WHERE user IN ('capture', '{ADMIN}')"
    assert _sql(own, methods) == ("mysql_native_password",)
    assert _sql(own, "SELECT @@sql_mode, aurora_version() = @@version") == ("", 1)
    _sql(own, "CREATE TABLE words (word text, FULLTEXT (word)) ENGINE=MyISAM")
    engine = "SELECT engine FROM information_schema.tables WHERE table_name = 'words'"
    own.cluster.until(  # the reader takes this table from a new read snapshot
        lambda: any("statement" in it["fell_behind"] and it["state"] == "ok" for it in own.reports())
    )
    assert _everywhere(own, engine) == {("InnoDB",)}
    _sql(own, "CALL mysql.rds_set_configuration('binlog retention hours', 48)")
    assert _sql(own, "CALL mysql.rds_show_configuration")[:2] == ("binlog retention hours", 48)
    own.cluster.until(lambda: _sql(own, "SELECT @@binlog_expire_logs_seconds") == (48 * 3600,))
    _sql(own, "CALL mysql.rds_rotate_slow_log")
    with pytest.raises(pymysql.OperationalError, match="interrupted"):
        _sql(own, "CALL mysql.rds_kill_query(connection_id())")


@pytest.mark.usefixtures("fresh_wrapper")
def test_awss_wrapper_follows_a_failover_that_ignores_a_setting_fixed_at_creation(own):
    found = own.described()
    place = {"host": found["Endpoint"], "port": found["Port"], "user": ADMIN, "password": PASSWORD}
    connect = partial(
        AwsWrapperConnection.connect, mysql.connector.Connect, use_pure=True, autocommit=True, **place
    )
    with connect() as usual:
        assert _read_only(usual) == 0
    with connect(plugins="failover") as reconnecting:
        assert _read_only(reconnecting) == 0
        own.choose(lower_case_table_names="1")
        own.fail_over()
        with pytest.raises(FailoverSuccessError):
            _read_only(reconnecting)
        assert _read_only(reconnecting) == 0
    assert all("lower_case_table_names=1 is ignored" in each["options_problem"] for each in own.reports())
    _sql(own, "CREATE TABLE t (a int PRIMARY KEY)")
    own.choose()


def _read_only(session):
    cursor = session.cursor()
    cursor.execute("SELECT @@read_only")
    return cursor.fetchall()[0][0]
