"""A name within AWS's limits works in every operation, or is refused before anything changes."""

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
