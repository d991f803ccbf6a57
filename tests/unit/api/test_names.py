"""A name within AWS's limits works in every operation, or is refused before anything changes."""

from api.arns import arn
from proto import clusters_pb2 as pb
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
