"""A global cluster on two real regions, each with its own api process."""

import psycopg
import pytest

from tests.aws.aws_tools import client_of, refused
from tests.aws.own_cluster import ADMIN, PASSWORD, own_cluster
from tests.harness.real_cluster import Cluster
from tests.harness.real_regions import global_database

OWN = "arn:aws:rds:us-west-2:000000000000:cluster:main"
OTHER = "arn:aws:rds:region2:000000000000:cluster:main"
WORLD = {"GlobalClusterIdentifier": "world"}


def members(answer):
    return {
        each["DBClusterArn"]: each["IsWriter"] for each in answer["GlobalCluster"]["GlobalClusterMembers"]
    }


def test_any_cluster_is_the_primary_of_a_global_cluster(rds):
    new = {"Engine": "aurora-postgresql", "MasterUsername": "keeper", "MasterUserPassword": "a password"}
    empty = rds.create_global_cluster(**WORLD, Engine="aurora-postgresql", DatabaseName="shop")
    assert members(empty) == {}
    primary = rds.create_db_cluster(**WORLD, **new, DBClusterIdentifier="primary")["DBCluster"]
    assert (primary["GlobalClusterIdentifier"], primary["DatabaseName"]) == ("world", "shop")
    (found,) = rds.describe_global_clusters(**WORLD)["GlobalClusters"]
    assert members({"GlobalCluster": found}) == {primary["DBClusterArn"]: True}
    with refused("InvalidParameterCombination", "already has a cluster in us-west-2"):
        rds.create_db_cluster(**WORLD, **new, DBClusterIdentifier="secondary")
    other = {"GlobalClusterIdentifier": "other-world"}
    with refused("InvalidDBClusterStateFault", "already a member of world"):
        rds.create_global_cluster(**other, SourceDBClusterIdentifier="primary")

    assert members(rds.remove_from_global_cluster(**WORLD, DbClusterIdentifier=primary["DBClusterArn"])) == {}
    made = rds.create_global_cluster(**other, SourceDBClusterIdentifier="primary")
    assert members(made) == {primary["DBClusterArn"]: True}
    rds.delete_db_cluster(DBClusterIdentifier="primary", SkipFinalSnapshot=True)
    for each in (WORLD, other):
        rds.delete_global_cluster(**each)
    with refused("GlobalClusterNotFoundFault"):
        rds.describe_global_clusters(**WORLD)


def test_a_deleted_proxys_host_returns_only_to_its_name(rds):
    given = {"EngineFamily": "MYSQL", "RoleArn": "arn:aws:iam::000000000000:role/any", "VpcSubnetIds": ["a"]}
    hosts = []
    for name in ("former", "latter", "former"):
        hosts.append(rds.create_db_proxy(DBProxyName=name, **given)["DBProxy"]["Endpoint"])
        rds.delete_db_proxy(DBProxyName=name)
    assert hosts[0] == hosts[2] != hosts[1]


@pytest.mark.long
def test_a_cluster_of_the_api_gets_a_secondary_region_and_switches_over(cluster, rds, tmp_path):
    west, backup, named = Cluster(tmp_path), str(tmp_path / "backup"), {"GlobalClusterIdentifier": "earth"}
    other = "arn:aws:rds:west:000000000000:cluster:main"

    def read_in_west():
        try:
            login = {"user": ADMIN, "password": PASSWORD, "dbname": "shop", "connect_timeout": 5}
            with psycopg.connect(host="127.0.0.1", port=west.port + 1, **login) as session:
                return session.execute("SELECT sum(n), pg_is_in_recovery() FROM numbers").fetchone()
        except psycopg.Error:
            return None

    with own_cluster(cluster, rds, "store", "aurora-postgresql", "aurora-postgresql17", instances=1) as store:
        own = store.described()["DBClusterArn"]
        rds.create_global_cluster(**named, SourceDBClusterIdentifier=own)
        cluster.must("backups", "enable", backup, "--cluster", "store")
        follow = (
            "regions",
            "follow",
            f"127.0.0.1:{cluster.port}",
            "--from",
            backup,
            "--base-port",
            str(west.port),
        )
        try:
            west.must(*follow, "--cluster", "store", "--name", "west")
            store.sql("CREATE TABLE numbers AS SELECT 1 AS n")
            west.until(lambda: read_in_west() == (1, True))

            answer = rds.switchover_global_cluster(**named, TargetDbClusterIdentifier=other)
            assert members(answer) == {own: False, other: True}
            west.until(lambda: read_in_west() == (1, False))
            assert not cluster.status()["regions"], "main has nothing to do with it"
            with refused("InvalidDBClusterStateFault", "switch over first"):
                rds.modify_db_cluster(DBClusterIdentifier="store", RotateMasterUserPassword=True)

            rds.remove_from_global_cluster(**named, DbClusterIdentifier=own)
            store.until_available()
            store.sql("INSERT INTO numbers VALUES (2)")
            assert (store.sql("SELECT sum(n) FROM numbers"), read_in_west()) == (3, (1, False))
        finally:
            west.down()
    rds.delete_global_cluster(**named)


@pytest.mark.long
def test_switchover_failover_and_removal_change_who_writes(tmp_path):
    with global_database(tmp_path, 2) as (one, two):
        rds = client_of(one, "rds")
        (unnamed,) = rds.describe_global_clusters()["GlobalClusters"]
        assert members({"GlobalCluster": unnamed}) == {OWN: True, OTHER: False}
        rds.create_global_cluster(GlobalClusterIdentifier="first", SourceDBClusterIdentifier=OWN)
        rds.modify_global_cluster(
            GlobalClusterIdentifier="first", NewGlobalClusterIdentifier="world", DeletionProtection=True
        )
        with refused("GlobalClusterQuotaExceededFault", "world"):
            rds.create_global_cluster(GlobalClusterIdentifier="second", SourceDBClusterIdentifier=OWN)

        one.add(1)
        for _ in range(2):  # as after a lost answer
            answer = rds.switchover_global_cluster(**WORLD, TargetDbClusterIdentifier=OTHER)
            assert members(answer) == {OWN: False, OTHER: True}
        assert two.regions()["primary"] == "region2"
        two.add(2)
        one.until_it_has({1, 2})
        one.until(lambda: one.follows(two))

        answer = rds.failover_global_cluster(**WORLD, TargetDbClusterIdentifier=OWN, AllowDataLoss=True)
        assert members(answer) == {OWN: True, OTHER: False} and one.regions()["reigns"][-1]["cut_s"]
        one.add(3)
        two.until_it_has({1, 2, 3})
        two.until(lambda: two.follows(one))

        with refused("InvalidGlobalClusterStateFault", "secondaries first"):
            rds.remove_from_global_cluster(**WORLD, DbClusterIdentifier=OWN)
        assert members(rds.remove_from_global_cluster(**WORLD, DbClusterIdentifier=OTHER)) == {OWN: True}
        two.add(4)
        one.add(5)
        two.until_it_has({1, 2, 3, 4})
        one.until_it_has({1, 2, 3, 5})

        with refused("InvalidParameterCombination", "protected"):
            rds.delete_global_cluster(**WORLD)
        rds.modify_global_cluster(**WORLD, DeletionProtection=False)
        with refused("InvalidGlobalClusterStateFault", "is not empty"):
            rds.delete_global_cluster(**WORLD)
        assert members(rds.remove_from_global_cluster(**WORLD, DbClusterIdentifier=OWN)) == {}
        rds.delete_global_cluster(**WORLD)
        assert rds.describe_global_clusters()["GlobalClusters"] == []
