"""boto3 gives a cluster a secondary in another region, and changes the primary under load."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count, cycle

import pytest

from tests.harness.global_member import ERRORS, PASSWORD, Member

OLD_PASSWORD = "the old password"
DISABLED_IN_A_COPY = {
    "aurora-postgresql": "CREATE EXTENSION postgres_fdw; CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw",
    "aurora-mysql": "CREATE EVENT shop.daily ON SCHEDULE EVERY 1 DAY DO DO 1",
}


@contextmanager
def load_on(member, hosts):
    """Insert rows through these endpoints in turn, which follow the primary. Yields the acknowledged ones."""
    acknowledged, numbers, stop = [], count(1), threading.Event()

    def insert():
        for host in cycle(hosts):
            if stop.wait(0.1):
                return
            with suppress(*ERRORS), member.connect(host) as session, session.cursor() as cursor:
                while not stop.wait(0.02):
                    cursor.execute("INSERT INTO numbers VALUES (%s)", [number := next(numbers)])
                    acknowledged.append(number)

    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(insert)
        try:
            yield acknowledged
        finally:
            stop.set()
        client.result()


def lag_points(aws, member):
    return aws("cloudwatch", region_name=member.rds.meta.region_name).get_metric_statistics(
        Namespace="AWS/RDS",
        MetricName="AuroraGlobalDBReplicationLag",
        Dimensions=[{"Name": "DBClusterIdentifier", "Value": member.name}],
        StartTime=time.time() - 3600,
        EndTime=time.time() + 60,
        Period=60,
        Statistics=["Maximum"],
    )["Datapoints"]


def lost_rows(cluster, member, status):
    """Return the rows in the snapshots that a region's failbacks have left, and delete those."""
    found = set()
    for snapshot in status["regions"]["lost"]:
        cluster.must("restore", snapshot, "salvage")
        (salvage,) = member.rds.describe_db_clusters(DBClusterIdentifier="salvage")["DBClusters"]
        found |= member.sql("SELECT n FROM numbers", host=salvage["Endpoint"])
        cluster.must("clusters", "delete", "salvage")
        cluster.must("snapshots", "delete", snapshot)
    return found


@pytest.mark.parametrize(
    "engine", ["aurora-postgresql", pytest.param("aurora-mysql", marks=pytest.mark.long)]
)
def test_switchover_failover_and_failback_under_load(cluster, aws, rds, engine):
    name = engine.replace("aurora", "global")
    named = {"GlobalClusterIdentifier": name}
    made = rds.create_global_cluster(**named, Engine=engine, DatabaseName="shop")
    global_host = made["GlobalCluster"]["Endpoint"]
    one = Member(rds, name, engine, MasterUsername="keeper", MasterUserPassword=OLD_PASSWORD)
    isolated = {"Key": "sixfold:isolated", "Value": "true"}  # regions replicate nevertheless
    rds.add_tags_to_resource(ResourceName=one.arn, Tags=[isolated])
    one.add_instance()
    two = Member(aws("rds", region_name="eu-west-1"), name, engine, SourceRegion="us-west-2")
    one.sql("CREATE TABLE numbers (n int PRIMARY KEY)", password=OLD_PASSWORD)
    rds.modify_db_cluster(DBClusterIdentifier=name, MasterUserPassword=PASSWORD)

    cluster.must("sql", "--cluster", name, DISABLED_IN_A_COPY[engine])
    stored_names = {one: name, two: f"{name}-eu-west-1"}

    def status(member):
        """The command reports a control plane that needs two seconds as down, so this waits for its answer."""
        found = {}

        def has_answer():
            found.update(
                json.loads(cluster.run("status", "--json", "--cluster", stored_names[member]).stdout)
            )
            return found["control_plane"] != "down"

        cluster.until(has_answer)
        return found

    def until_replicating(secondary):
        """Wait until the secondary has a new commit. Returns the acknowledged rows that it lacks."""
        cluster.until(secondary.is_connected)
        known = len(acknowledged) + 1
        found = set()

        def has_new_commit():
            found.clear()
            found.update(secondary.rows())
            return not found.isdisjoint(acknowledged[known:])

        cluster.until(has_new_commit)
        return set(acknowledged[:known]) - found

    with load_on(one, [global_host, one.described["Endpoint"]]) as acknowledged:
        two.add_instance()
        assert not until_replicating(two)
        cluster.until(lambda: lag_points(aws, two))
        assert not lag_points(aws, one)
        rds.switchover_global_cluster(**named, TargetDbClusterIdentifier=two.arn)
        assert not until_replicating(one)
        assert not status(two)["instances"][0]["disabled"]

        rds.failover_global_cluster(**named, TargetDbClusterIdentifier=one.arn, AllowDataLoss=True)
        lost = until_replicating(two)
        two.rds.switchover_global_cluster(**named, TargetDbClusterIdentifier=two.arn)
        assert until_replicating(one) == lost
    assert lost <= lost_rows(cluster, two, status(two))
    assert "They share its disks" in cluster.must("regions", "--cluster", name)

    rds.delete_db_instance(DBInstanceIdentifier=name)
    one.sql("INSERT INTO numbers VALUES (-1)")
    rds.remove_from_global_cluster(**named, DbClusterIdentifier=one.arn)
    one.add_instance()
    one.sql("INSERT INTO numbers VALUES (-2)")
    one.sql("INSERT INTO numbers VALUES (-3)", host=global_host)
    assert [each.sql("SELECT n FROM numbers WHERE n < 0") for each in (one, two)] == [{-1, -2}, {-1, -3}]
    assert status(one)["instances"][0]["disabled"]
    for each in (one, two):
        each.rds.delete_db_instance(DBInstanceIdentifier=name)
        each.rds.delete_db_cluster(DBClusterIdentifier=name, SkipFinalSnapshot=True)
    rds.delete_global_cluster(**named)
