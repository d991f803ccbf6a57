"""A cluster of the API that is restored from its backup accepts the same logins as before."""

import psycopg
import pymysql
import pytest

from tests.aws.aws_tools import client_of, wait
from tests.aws.own_cluster import ADMIN, PASSWORD, OwnCluster, own_cluster
from tests.harness.real_cluster import Cluster


def _token(own):
    found = own.described()
    return own.rds.generate_db_auth_token(found["Endpoint"], found["Port"], "jane")


def test_a_restore_into_a_new_directory_keeps_master_user_parameters_and_tokens(cluster, rds, tmp_path):
    backup, elsewhere = str(tmp_path / "backup"), Cluster(tmp_path)
    with own_cluster(cluster, rds, "saved", "aurora-postgresql", "aurora-postgresql17", instances=1) as own:
        own.sql("CREATE ROLE jane LOGIN PASSWORD 'her-password' IN ROLE rds_iam")
        cluster.must("backups", "enable", backup, "--cluster", own.name, "--wait")
        own.choose(work_mem="9MB", **{"rds.force_ssl": "1"})
        own.modify(EnableIAMDatabaseAuthentication=True)
        cluster.must("backups", "show", "--cluster", own.name, "--wait")  # no commit tells of these changes
    try:
        elsewhere.must("restore", "--from", backup, "again", "--base-port", str(elsewhere.port))
        again = OwnCluster(elsewhere, client_of(elsewhere, "rds"), "main", ["db1"])
        assert again.sql("SHOW work_mem") == "9MB"
        assert again.sql("SELECT current_user", user="jane", password=_token(again)) == "jane"
        for login in (
            {"password": "wrong"},
            {"sslmode": "disable"},
            {"user": "jane", "password": "her-password"},
        ):
            with pytest.raises(psycopg.OperationalError, match=r"authentication failed|rejects"):
                again.sql("SELECT 1", **login)
        again.modify(MasterUserPassword="a new password")
        assert again.sql("SELECT current_user", password="a new password") == ADMIN
    finally:
        elsewhere.down()


@pytest.mark.long
def test_a_restored_mysql_has_the_gateway_that_its_tokens_need(cluster, rds, tmp_path):
    def current_user(own, user, password):
        found = own.described()
        place = {"host": found["Endpoint"], "port": found["Port"], "ssl": {"check_hostname": False}}
        with pymysql.connect(user=user, password=password, **place) as session, session.cursor() as cursor:
            cursor.execute("SELECT current_user()")
            return cursor.fetchone()[0]

    backup = str(tmp_path / "backup")
    with own_cluster(cluster, rds, "my-saved", "aurora-mysql", "aurora-mysql8.4", instances=1) as own:
        own.modify(EnableIAMDatabaseAuthentication=True)
        cluster.must(
            "sql", "--cluster", own.name, "CREATE USER jane IDENTIFIED WITH AWSAuthenticationPlugin AS 'RDS'"
        )
        cluster.must("backups", "enable", backup, "--cluster", own.name, "--wait")
    cluster.must("restore", "--from", backup, "my-again")
    wait(rds, "db_instance_available", DBInstanceIdentifier="my-again-db1")
    again = OwnCluster(cluster, rds, "my-again", ["my-again-db1"])
    assert current_user(again, "jane", _token(again)) == "jane@%"
    assert current_user(again, ADMIN, PASSWORD) == f"{ADMIN}@%"
    cluster.must("clusters", "delete", "my-again")
