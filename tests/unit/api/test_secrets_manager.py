"""Secrets Manager behaves as AWS documents it."""

from proto import clusters_pb2 as pb
from tests.unit.api.simulated_api import Api
from tests.unit.control_plane.simulated_deployment import simulated


async def managed_secret(world, rds):
    """Create the cluster `shop` without instances, and return the parameter that names its secret."""
    await world.deployments[0].ask(pb.MakeClusterRequest(name="shop", source="main"))
    found = await rds.must("ModifyDBCluster", DBClusterIdentifier="shop", ManageMasterUserPassword=True)
    return {"SecretId": found["DBCluster"]["MasterUserSecret"]["SecretArn"]}


@simulated
async def test_the_rotation_windows_of_a_rate_start_at_midnight(world):
    await world.deploy()
    secrets, named = Api(world, "secretsmanager"), await managed_secret(world, Api(world))
    for rate, unit_s, units in (("10 days", 86_400, 10), ("48 hours", 86_400, 2), ("4 hours", 14_400, 1)):
        rules = {"ScheduleExpression": f"rate({rate})", "Duration": "3h"}
        await secrets.must("RotateSecret", **named, RotationRules=rules)
        found = await secrets.must("DescribeSecret", **named)
        last_s, next_s = (found[name].timestamp() for name in ("LastRotatedDate", "NextRotationDate"))
        assert next_s == (last_s // unit_s + units) * unit_s
    rules["Duration"] = "30m"
    assert await secrets("RotateSecret", **named, RotationRules=rules) == "InvalidParameterException"


@simulated
async def test_a_managed_secret_names_its_cluster_after_a_rename(world):
    await world.deploy()
    rds, secrets = Api(world), Api(world, "secretsmanager")
    named = await managed_secret(world, rds)
    renamed = await rds.must("ModifyDBCluster", DBClusterIdentifier="shop", NewDBClusterIdentifier="N" * 63)
    arn = renamed["DBCluster"]["DBClusterArn"]
    listed = await secrets.must("ListSecrets", Filters=[{"Key": "tag-value", "Values": [arn]}])
    (found,) = listed["SecretList"]
    assert found["ARN"] == named["SecretId"] and found["Description"].endswith(arn)
    await rds.must("DeleteDBCluster", DBClusterIdentifier=arn, SkipFinalSnapshot=True)
    assert await secrets("DescribeSecret", **named) == "ResourceNotFoundException"


@simulated
async def test_a_deprecated_version_has_no_stages(world):
    await world.deploy()
    secrets, ids = Api(world, "secretsmanager"), [32 * digit for digit in "123"]
    await secrets.must("CreateSecret", Name="a")
    for id in ids:
        await secrets.must("PutSecretValue", SecretId="a", SecretString=id, ClientRequestToken=id)
    assert "VersionStages" not in await secrets.must("GetSecretValue", SecretId="a", VersionId=ids[0])
    found = await secrets.must("ListSecretVersionIds", SecretId="a", IncludeDeprecated=True)
    assert [it.get("VersionStages") for it in found["Versions"]] == [None, ["AWSPREVIOUS"], ["AWSCURRENT"]]


@simulated
async def test_a_search_splits_words_at_capitals_and_digits(world):
    await world.deploy()
    secrets = Api(world, "secretsmanager")
    await secrets.must("CreateSecret", Name="credsDatabase892", Description="For myShop")
    await secrets.must("CreateSecret", Name="other")
    for search in ("database", "892", "credsdatabase", "CREDSDATA", "shopCreds"):
        found = await secrets.must("ListSecrets", Filters=[{"Key": "all", "Values": [search]}])
        assert [it["Name"] for it in found["SecretList"]] == ["credsDatabase892"], search
