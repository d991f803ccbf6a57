"""A major upgrade through `ModifyDBCluster`."""

import pytest

from tests.aws.aws_tools import refused


@pytest.mark.long
def test_allow_major_version_upgrade_upgrades_the_cluster(cluster, rds):
    name = {"DBClusterIdentifier": "upgraded"}

    def reported():
        found = rds.describe_db_clusters(**name)["DBClusters"][0]
        return found["Status"], found["EngineVersion"]

    def upgrade():
        answer = rds.modify_db_cluster(**name, EngineVersion="18.1", AllowMajorVersionUpgrade=True)
        assert answer["DBCluster"]["Status"] == "upgrading"
        cluster.until(lambda: reported()[0] == "available")

    cluster.must("clusters", "create", "upgraded")
    with refused("InvalidParameterCombination", "AllowMajorVersionUpgrade"):
        rds.modify_db_cluster(**name, EngineVersion="18.1")
    with refused("InvalidParameterCombination", "Sixfold offers"):
        rds.modify_db_cluster(**name, EngineVersion="19.1", AllowMajorVersionUpgrade=True)

    cluster.must("sql", "--cluster", "upgraded", "SELECT pg_create_physical_replication_slot('standby')")
    upgrade()
    assert reported() == ("available", "17")
    events = rds.describe_events(SourceIdentifier="upgraded", SourceType="db-cluster")["Events"]
    assert "slots standby" in events[-1]["Message"]

    cluster.must("sql", "--cluster", "upgraded", "SELECT pg_drop_replication_slot('standby')")
    upgrade()
    assert reported() == ("available", "18.1")
    assert "PostgreSQL 18." in cluster.must("sql", "--cluster", "upgraded", "SELECT version()")
    cluster.must("clusters", "delete", "upgraded")
