"""A name within AWS's limits works in every operation, or is refused before anything changes."""

from api.arns import arn
from proto import clusters_pb2 as pb
from proto.regions_pb2 import JoinRequest
from tests.unit.api.simulated_api import Api
from tests.unit.control_plane.simulated_deployment import simulated

INSTANCE = {"Engine": "aurora-postgresql", "DBInstanceClass": "db.r6g.large"}
INVALID = "InvalidParameterValue"


@simulated
async def test_a_reserved_instance_name_is_refused_before_any_change(world):
    deployment, rds = await world.deploy(), Api(world)
    for name in ("replica-password", "Gateway", "api"):
        new = INSTANCE | {"DBClusterIdentifier": "main", "DBInstanceIdentifier": name}
        assert await rds("CreateDBInstance", **new) == INVALID
        change = {"NewDBInstanceIdentifier": name, "PromotionTier": 9}
        assert await rds("ModifyDBInstance", DBInstanceIdentifier="db1", **change) == INVALID
    assert [(it.name, it.tier) for it in (await deployment.clusters())["main"].instance] == [("db1", 1)]


@simulated
async def test_an_arn_does_not_find_a_namesake_of_another_type(world):
    deployment, rds = await world.deploy(), Api(world)
    await deployment.ask(pb.MakeClusterRequest(name="shop", source="main"))
    await deployment.ask(pb.MakeInstanceRequest(cluster="shop", name="shop"))
    await deployment.until_serving("shop")
    assert await rds("DeleteDBInstance", DBInstanceIdentifier=arn("cluster", "shop")) == INVALID
    assert await rds("StopDBCluster", DBClusterIdentifier=arn("db", "shop")) == INVALID
    found = await rds.must("DescribeDBInstances", DBInstanceIdentifier=arn("db", "shop"))
    assert found["DBInstances"][0]["DBInstanceStatus"] == "available"


@simulated
async def test_a_member_with_capitals_is_described_and_leaves_its_global_cluster(world):
    deployment, rds, named = await world.deploy(), Api(world), {"GlobalClusterIdentifier": "world"}
    await deployment.clone("Dev")
    await rds.must("CreateGlobalCluster", **named, SourceDBClusterIdentifier="Dev")
    await rds.must("RemoveFromGlobalCluster", **named, DbClusterIdentifier=arn("cluster", "Dev"))
    await rds.must("DeleteGlobalCluster", **named)

    east = {"name": "east", "sql": "east:5440", "control": deployment.control}
    west = {"name": "west", "sql": "west:5440", "control": "10.2.0.1:5450"}
    await deployment.ask(JoinRequest(region=west, primary=east, cluster="Dev"))
    for region, expected in (("west", [arn("cluster", "Dev")]), ("north", [])):
        found = await rds.must("DescribeGlobalClusters", Filters=[{"Name": "region", "Values": [region]}])
        members = (it for each in found["GlobalClusters"] for it in each["GlobalClusterMembers"])
        assert [it["DBClusterArn"] for it in members if it["IsWriter"]] == expected
