"""Deployments grow from loopback to several machines, and shrink again, while a client writes."""

import json
from contextlib import contextmanager
from functools import partial

import psycopg
import pytest

from tests.harness.hosts import SQL_PORT, connect, hosts, needs_root, poll_until
from tests.harness.joining import create_deployment, is_settled, join
from tests.machines.write_probe import WriteProbe

pytestmark = [needs_root, pytest.mark.long]


def ask(host, password, port, query):
    with psycopg.connect(
        host=host.address, port=port, user="sixfold", dbname="main", password=password, connect_timeout=20
    ) as connection:
        return connection.execute(query).fetchone()[0]


def status_of(host, cluster):
    return json.loads(host.must("status", "--json", "--cluster", cluster))


def port_of(host, cluster):
    return int(status_of(host, cluster)["endpoint"].rpartition(":")[2])


def processes(host):
    return {each["id"]: each for each in host.status()["processes"]}


@contextmanager
def _grown(logs):
    """Three hosts and the password. A deployment has grown from loopback to the first two, while a client writes."""
    with hosts(3, logs=logs) as (a, b, c):
        a.must("up", "--detach", "--readers", "1")
        a.must("sql", "CREATE TABLE t AS SELECT 7 AS n")
        a.must("clone", "old")
        a.must("failover")
        a.must("down")
        password = create_deployment(a)
        probe = WriteProbe(partial(connect, [a], password))
        try:
            join(a, b, "az2")
            poll_until(lambda: is_settled(a, 2), "the copies to move")
            poll_until(lambda: processes(b)["db2"]["state"] == "running", "db2")
            assert (b.status()["writer"], processes(b)["db2"]["machine"]) == ("db1", "m2")
            assert [each["loss_costs"] for each in b.status()["machines"]] == ["data", "nothing"]
            poll_until(lambda: not (a.folder / "s3").exists(), "the stand-in's folder to go")
            yield a, b, c, password
            assert probe.gap_during(lambda: None) and not probe.lost()
        finally:
            probe.stop()
        (c if c.pids() else b).must("down", "--all")
        poll_until(lambda: not (a.pids() or b.pids() or c.pids()), "the end of all processes")


def test_a_deployment_grows_and_a_machine_is_replaced(tmp_path):
    with _grown(tmp_path / "logs") as (a, b, c, password):
        _until_instances_serve(a)
        _check_every_machine_has_every_endpoint(a, b, password)
        _check_commands_kill_and_freeze_the_processes_of_another_machine(a, b)
        _until_instances_serve(a)
        _check_a_node_is_added_and_removed_on_the_machine_of_its_zone(a, b)
        _check_a_backup_is_restored_for_both_machines(a, b, password, tmp_path / "backup")
        _check_a_second_machine_in_a_zone_takes_over(a, b, c)


def _until_instances_serve(host):
    poll_until(lambda: all(each["state"] == "ok" for each in host.status()["instances"]), "all instances")


def _check_every_machine_has_every_endpoint(a, b, password):
    b.must("clone", "new")
    b.must("endpoints", "add", "reports", "--only", "db2")
    for host in (a, b):
        for cluster in ("main", "old", "new"):
            assert (
                ask(host, password, port_of(host, cluster), "SELECT n FROM t WHERE NOT pg_is_in_recovery()")
                == 7
            )
        for port in (SQL_PORT + 1, SQL_PORT + 2):
            poll_until(partial(ask, host, password, port, "SELECT pg_is_in_recovery()"), "a reader")
    b.must("endpoints", "remove", "reports")
    a.must("clusters", "stop", "old")
    assert status_of(b, "old")["idle"]
    b.must("clusters", "delete", "old")
    poll_until(lambda: not (a.folder / "old-db1").exists(), "the clone's folder to go")


def _check_commands_kill_and_freeze_the_processes_of_another_machine(a, b):
    a.must("faults", "kill", "az2")
    assert {processes(a)[id]["state"] for id in ("s7", "s8", "db2")} == {"killed"}
    a.must("faults", "restart", "m2")
    b.must("faults", "freeze", "s1")
    assert processes(a)["s1"]["state"] == "paused"
    b.must("faults", "thaw", "s1")


def _check_a_node_is_added_and_removed_on_the_machine_of_its_zone(a, b):
    a.must("nodes", "add", "--az", "az2")
    assert processes(a)["s9"]["machine"] == "m2"
    a.must("nodes", "drain", "s9")
    a.must("nodes", "remove", "s9")
    poll_until(lambda: not (b.folder / "s9").exists(), "the node's folder to go")


def _check_a_backup_is_restored_for_both_machines(a, b, password, folder):
    b.must("backups", "enable", str(folder))
    poll_until(
        lambda: b.run("restore", "--from", str(folder), "restored").returncode == 0, "a restore", interval_s=3
    )
    assert ask(a, password, port_of(a, "restored"), "SELECT n FROM t") == 7
    a.must("clusters", "delete", "restored")


def _check_a_second_machine_in_a_zone_takes_over(a, b, c):
    refused = a.run("machines", "remove", "m2")
    assert refused.returncode and "last machine of az2" in refused.stderr
    join(a, c, "az2")
    poll_until(lambda: is_settled(a, 3), "a copy to move")
    machine_of = {id: each["machine"] for id, each in processes(a).items()}
    voters = [each["node"] for each in a.status()["segments"] if each["az"] == "az2" and not each["reason"]]
    assert sorted(machine_of[each] for each in voters) == ["m2", "m3"]
    b.must("machines", "remove")
    assert [each["name"] for each in c.status()["machines"]] == ["m1", "m3"]
    poll_until(lambda: not b.pids(), "the end of the machine that has left")
    poll_until(
        lambda: c.run("sql", "--cluster", "new", "SELECT n FROM t").returncode == 0,
        "the clone that has moved",
    )


def test_mysql_continues_when_a_machine_is_lost_for_good(tmp_path):
    with hosts(2, logs=tmp_path) as (a, b):
        create_deployment(a, "--engine", "mysql")
        a.must("sql", "CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1)")
        join(a, b, "az2")
        poll_until(lambda: is_settled(a, 2), "the copies to move")
        poll_until(lambda: b.run("failover").returncode == 0, "a failover")
        b.must("clone", "copy")
        a.must("sql", "INSERT INTO t VALUES (2)")
        assert "is not lost" in a.run("machines", "remove", "m2", "--lost", "--temporary-nodes").stderr
        b.kill()
        a.must("machines", "remove", "m2", "--lost", "--temporary-nodes")
        poll_until(lambda: is_settled(a, 1), "new copies")
        for cluster, total in (("main", "3"), ("copy", "1")):
            words = "sql", "--cluster", cluster, "SELECT concat('sum=', sum(n)) FROM t"
            poll_until(lambda: f"sum={total}" in a.run(*words).stdout, f"the rows of {cluster}")  # noqa: B023
