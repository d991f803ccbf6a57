"""Parameters, the master user and reboots reach PostgreSQL on every instance."""

import psycopg
import pytest

from clients.deployment.access import connect
from cluster.errors import CommandFailed
from proto.clusters_pb2 import ChangeClusterRequest
from sixfold.cluster_steps.settings import change_settings, parameters_of, restart_cluster, settings_of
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


def test_the_admin_has_the_roles_and_functions_of_aurora(own):
    own.sql("CREATE ROLE capture LOGIN; GRANT rds_replication, rds_password TO capture")
    own.sql("SET session_replication_role = replica; ALTER ROLE capture SET log_statement = 'all'")
    own.sql(
        "CREATE EXTENSION IF NOT EXISTS pg_stat_statements; SELECT pg_stat_statements_reset(), pg_stat_reset()"
    )
    own.sql("CREATE EXTENSION postgres_fdw; CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw")
    assert own.sql("SELECT count(*) FROM pg_stat_statements") > 0
    assert own.sql("SELECT aurora_version()") == own.sql("SHOW server_version").split()[0] + ".0"
    replicates = "SELECT rolreplication FROM pg_roles WHERE rolname = 'capture'"
    own.cluster.until(lambda: own.sql(replicates))
    own.sql("REVOKE rds_replication FROM capture")
    own.cluster.until(lambda: not own.sql(replicates))


def test_every_password_is_checked_unless_a_parameter_turns_that_off(own):
    own.sql("CREATE ROLE web LOGIN PASSWORD 'right'")
    own.choose(**{"sixfold.require_passwords": "0"})
    assert own.sql("SELECT 1", user="web", password="wrong") == 1
    own.choose()
    assert own.sql("SELECT 1", user="web", password="right") == 1
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        own.sql("SELECT 1", user="web", password="wrong")


def test_a_missing_library_and_a_parameter_of_aurora_are_only_reported(own):
    unchanged = {"max_connections": own.sql("SHOW max_connections")}
    libraries = "pg_stat_statements, pg_bigm"
    own.choose(
        **unchanged,
        shared_preload_libraries=libraries,
        apg_ccm_enabled="1",
        work_mem="{DBInstanceVCPU*0+5120}",
    )
    assert _everywhere(own, "SHOW work_mem") == {"5MB"}
    for report in own.reports():
        assert (report["options_problem"], report["needs_restart"]) == ("", [])
        assert [each.split()[0] for each in report["without_effect"]] == ["apg_ccm_enabled", "pg_bigm"]
    own.choose(**unchanged)


def test_the_group_of_an_instance_overrides_that_of_its_cluster(own, rds):
    group, first = {"DBParameterGroupName": "of-one"}, {"DBInstanceIdentifier": own.instances[0]}

    def set_in_group(value):
        parameter = {"ParameterName": "work_mem", "ParameterValue": value, "ApplyMethod": "immediate"}
        rds.modify_db_parameter_group(**group, Parameters=[parameter])

    def sizes():
        own.until_available()
        return [own.sql("SHOW work_mem", host) for host in own.hosts()]

    own.choose(work_mem="6MB", max_connections=own.sql("SHOW max_connections"))
    rds.create_db_parameter_group(**group, DBParameterGroupFamily="aurora-postgresql17", Description="tests")
    set_in_group("8MB")
    rds.modify_db_instance(**first, **group)
    assert sizes() == ["8MB", "6MB"]
    set_in_group("10MB")
    assert sizes() == ["10MB", "6MB"]
    rds.modify_db_instance(**first, DBParameterGroupName="default.aurora-postgresql17")
    assert sizes() == ["6MB", "6MB"]
    rds.delete_db_parameter_group(**group)


def test_a_default_group_lists_its_parameters(rds):
    pages = rds.get_paginator("describe_db_cluster_parameters").paginate(
        DBClusterParameterGroupName="default.aurora-postgresql17"
    )
    found = {each["ParameterName"]: each for each in pages.build_full_result()["Parameters"]}
    assert found["shared_preload_libraries"]["ParameterValue"] == "pg_stat_statements"
    assert (found["work_mem"]["ApplyType"], found["work_mem"]["IsModifiable"]) == ("dynamic", True)
    assert not found["fsync"]["IsModifiable"]


def test_a_reboot_applies_static_settings_and_keeps_a_password_of_sql(own):
    writer = own.writer()
    own.sql(f"ALTER ROLE {ADMIN} PASSWORD 'by-sql-123'")
    own.choose(max_connections="600", log_statement="all")
    assert [report["needs_restart"] for report in own.reports()] == [["max_connections"]] * 2
    own.reboot()
    assert _everywhere(own, "SHOW max_connections", password="by-sql-123") == {"600"}
    assert [report["needs_restart"] for report in own.reports()] == [[], []]
    assert own.writer() == writer
    own.modify(MasterUserPassword=PASSWORD)
    assert _everywhere(own, "SELECT 1") == {1}

    def logs():
        return "".join(file.read_text() for file in own.cluster.folder.path.glob("*/log/*.log"))

    own.cluster.until(lambda: "statement: SELECT 1" in logs())
    assert "SCRAM-SHA-256$" not in logs()


def test_the_command_line_changes_the_same_settings_as_the_api(own):
    def change(**fields):
        return change_settings(client, ChangeClusterRequest(name=own.name, **fields), is_here=True)

    def listed():
        return {
            it.name: (it.value, it.source, sorted(it.pending_restart))
            for it in parameters_of(client, own.name)
        }

    own.choose()
    with connect(own.cluster.folder.path) as client:
        change(
            parameters={"set": {"work_mem": "11MB", "max_locks_per_transaction": "70"}},
            deletion_protection=True,
        )
        assert _everywhere(own, "SHOW work_mem") == {"11MB"} and own.described()["DeletionProtection"]
        own.modify(DeletionProtection=False)
        assert not settings_of(client, own.name).deletion_protection
        with pytest.raises(CommandFailed, match=r"were not changed: work_mem: invalid value"):
            change(parameters={"set": {"work_mem": "plenty", "jit": "off"}})
        own.choose(lock_timeout="90s")
        assert {name: it for name, it in listed().items() if it[1] == "cluster"} == {
            "lock_timeout": ("90s", "cluster", []),
            "max_locks_per_transaction": ("70", "cluster", own.instances),
            "work_mem": ("11MB", "cluster", []),
        }
        assert restart_cluster(client, own.name)[-1] == own.writer()
        assert _everywhere(own, "SHOW max_locks_per_transaction") == {"70"}
        change(parameters={"reset": ["work_mem", "max_locks_per_transaction"]})
        assert listed()["max_locks_per_transaction"] == ("", "default", own.instances)
    own.reboot()


def test_a_setting_that_stops_the_start_is_left_out(own):
    writer = own.writer()
    unchanged = own.sql("SHOW max_connections")
    own.choose(work_mem="7MB", max_connections=unchanged, superuser_reserved_connections="9999")
    own.fail_over()
    assert own.writer() != writer
    assert _everywhere(own, "SHOW work_mem") == {"7MB"}
    assert all("superuser_reserved_connections" in each["options_problem"] for each in own.reports())
    own.choose()
    assert _everywhere(own, "SHOW work_mem") == {"4MB"}
    assert [each["options_problem"] for each in own.reports()] == ["", ""]
