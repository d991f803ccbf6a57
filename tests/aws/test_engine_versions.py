"""`EngineVersion` on real clusters."""

import json

import pytest

from clients.deployment.access import connect
from proto.clusters_pb2 import ChangeClusterRequest
from tests.aws.aws_tools import refused, wait

NEW = {"Engine": "aurora-postgresql", "MasterUsername": "keeper", "MasterUserPassword": "a password"}


def reported(rds, name):
    return rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]["EngineVersion"]


def start(cluster, rds, name):
    """Add an instance, and return the status of its cluster."""
    instance = {"DBInstanceIdentifier": f"{name}-1"}
    rds.create_db_instance(
        **instance, DBClusterIdentifier=name, DBInstanceClass="db.t4g.medium", Engine=NEW["Engine"]
    )
    wait(rds, "db_instance_available", **instance)
    return json.loads(cluster.must("status", "--json", "--cluster", name))


def test_nonsense_is_refused(rds):
    with refused("InvalidParameterCombination", "Cannot find version banana"):
        rds.create_db_cluster(DBClusterIdentifier="banana", EngineVersion="banana", **NEW)
    with refused("InvalidParameterCombination", "Cannot find version 8.4"):
        rds.modify_db_cluster(DBClusterIdentifier="main", EngineVersion="8.4")


@pytest.mark.long
def test_the_version_selects_the_binaries_once(cluster, rds):
    rds.create_db_cluster(DBClusterIdentifier="v16", EngineVersion="16.4", **NEW)
    status = start(cluster, rds, "v16")
    assert status["instances"][0]["engine_version"].startswith("16.") and not status["api_engine_version"]
    assert reported(rds, "v16") == "16.4"
    cluster.must("snapshots", "create", "v16-kept", "--cluster", "v16")
    (snapshot,) = rds.describe_db_cluster_snapshots(DBClusterSnapshotIdentifier="v16-kept")[
        "DBClusterSnapshots"
    ]
    assert snapshot["EngineVersion"] == "16.4"
    rds.restore_db_cluster_from_snapshot(
        DBClusterIdentifier="v16-copy", SnapshotIdentifier="v16-kept", Engine=NEW["Engine"]
    )
    assert reported(rds, "v16-copy") == "16.4"
    with refused("InvalidParameterCombination", "v16-copy runs 16"):
        rds.modify_db_cluster(DBClusterIdentifier="v16-copy", EngineVersion="15.4")
    status = start(cluster, rds, "v16-copy")
    assert status["instances"][0]["engine_version"].startswith("16.")
    cluster.must("clusters", "delete", "v16-copy")
    cluster.must("snapshots", "delete", "v16-kept")
    cluster.must("clusters", "delete", "v16")


@pytest.mark.long
def test_a_real_version_that_is_not_offered_runs_the_default_on_request(cluster, rds):
    tags = [{"Key": "sixfold:unenforced", "Value": "EngineVersion"}]
    rds.create_db_cluster(DBClusterIdentifier="v13", EngineVersion="13.12", Tags=tags, **NEW)
    assert start(cluster, rds, "v13")["instances"][0]["engine_version"].startswith("17.")
    assert "EngineVersion 13.12, but this cluster runs 17." in cluster.must("status", "--cluster", "v13")
    assert reported(rds, "v13") == "13.12"
    cluster.must("clusters", "delete", "v13")


@pytest.mark.long
def test_iam_authentication_never_breaks_a_version_that_cannot_check_tokens(cluster, rds):
    tokens = {"EnableIAMDatabaseAuthentication": True}
    cluster.must("clusters", "create", "plain", "--engine-version", "16")
    with refused("InvalidParameterCombination", "IAM"):
        rds.modify_db_cluster(DBClusterIdentifier="plain", **tokens)
    with connect(cluster.folder.path) as client:
        client.change(ChangeClusterRequest(name="plain", tokens=True))
    cluster.must("clusters", "stop", "plain")
    cluster.must("clusters", "start", "plain")
    cluster.until(lambda: "without LDAP" in cluster.must("status", "--json", "--cluster", "plain"))
    cluster.must("sql", "--cluster", "plain", "SELECT 1")
    cluster.must("clusters", "delete", "plain")


@pytest.mark.long
def test_parameters_are_checked_by_the_version_of_their_family(rds):
    parameters = [{"ParameterName": "io_workers", "ParameterValue": "2", "ApplyMethod": "immediate"}]
    for series in ("17", "18"):
        rds.create_db_cluster_parameter_group(
            DBClusterParameterGroupName=f"io{series}",
            DBParameterGroupFamily=f"aurora-postgresql{series}",
            Description="-",
        )
    rds.modify_db_cluster_parameter_group(DBClusterParameterGroupName="io18", Parameters=parameters)
    with refused("InvalidParameterValue", "io_workers"):
        rds.modify_db_cluster_parameter_group(DBClusterParameterGroupName="io17", Parameters=parameters)
