"""Each region has its own names. The resources of the command line and of earlier releases are in all regions."""

import asyncio
import json

from api import autoscaling
from api.arns import arn
from proto import clusters_pb2 as pb
from tests.unit.api.simulated_api import Api
from tests.unit.control_plane.simulated_deployment import simulated

REGIONS = ("eu-west-1", "us-east-2")
SHOP = {"DBClusterIdentifier": "shop"}
INSTANCE = {"Engine": "aurora-postgresql", "DBInstanceClass": "db.r6g.large"}
GROUP = {"DBParameterGroupFamily": "aurora-postgresql17", "Description": "a"}
NAMES = {
    "DBClusterEndpoint": "DBClusterEndpointIdentifier",
    "DBInstance": "DBInstanceIdentifier",
    "DBClusterSnapshot": "DBClusterSnapshotIdentifier",
    "DBCluster": "DBClusterIdentifier",
    "DBParameterGroup": "DBParameterGroupName",
    "DBClusterParameterGroup": "DBClusterParameterGroupName",
    "DBSubnetGroup": "DBSubnetGroupName",
}
"""In the order in which they can be deleted."""


def named(*shapes):
    return {NAMES[each]: "shop-copy" if each == "DBClusterSnapshot" else "shop" for each in shapes}


async def clone(rds, name, **given):
    source = {"SourceDBClusterIdentifier": "main", "UseLatestRestorableTime": True}
    return await rds("RestoreDBClusterToPointInTime", **source, DBClusterIdentifier=name, **given)


async def create_everything(rds):
    tags = [{"Key": "region", "Value": rds.region}]

    async def create(shape, **given):
        await rds.must(f"Create{shape}", **named(shape), **given, Tags=tags)

    await create("DBSubnetGroup", DBSubnetGroupDescription="a", SubnetIds=["a"])
    await create("DBParameterGroup", **GROUP)
    await create("DBClusterParameterGroup", **GROUP)
    await clone(rds, "shop", **named("DBSubnetGroup", "DBClusterParameterGroup"), Tags=tags)
    await create("DBClusterSnapshot", **SHOP)
    await create("DBInstance", **named("DBCluster", "DBParameterGroup", "DBSubnetGroup"), **INSTANCE)
    await create("DBClusterEndpoint", **SHOP, EndpointType="ANY", StaticMembers=["shop"])


async def check_everything(rds):
    for shape, field in NAMES.items():
        listed = (await rds.must(f"Describe{shape}s"))[f"{shape}s"]
        (found,) = (each for each in listed if each.get(field, "").startswith("shop"))
        found.pop("DBClusterEndpointResourceIdentifier", None)
        assert found[field] == named(shape)[field] and f"shop-{rds.region}" not in str(found)
        tags = await rds.must("ListTagsForResource", ResourceName=found[f"{shape}Arn"])
        assert tags["TagList"] == [{"Key": "region", "Value": rds.region}]


@simulated
async def test_a_repeated_deletion_does_not_reach_the_namesake_in_another_region(world):
    deployment = await world.deploy()
    one, two = (Api(world, region=each) for each in REGIONS)
    await create_everything(one)
    for deleting, other in ((two, one), (one, two)):
        await create_everything(two)
        assert {"shop", "shop-us-east-2"} < (await deployment.clusters()).keys()
        await check_everything(deleting)
        for shape in NAMES:
            (found,) = (await deleting.must(f"Describe{shape}s", **named(shape)))[f"{shape}s"]
            given = named(shape) | ({"SkipFinalSnapshot": True} if shape == "DBCluster" else {})
            await deleting.must(f"Delete{shape}", **given)
            assert "NotFound" in await deleting(f"Delete{shape}", **given)
            assert "NotFound" in await other(f"Delete{shape}", **given | {NAMES[shape]: found[f"{shape}Arn"]})
        await check_everything(other)


@simulated
async def test_earlier_resources_stay_in_all_regions_and_keep_their_names_there(world):
    deployment, rds = await world.deploy(), Api(world, region="us-east-2")
    record = {"key": arn("cluster", "old"), "json": json.dumps({"region": "eu-west-1"}), "cluster": "old"}
    await deployment.ask(pb.MakeClusterRequest(name="old", source="main", record=[record]))
    assert await clone(rds, "old") == await clone(rds, "main") == "DBClusterAlreadyExistsFault"
    await rds.must("ModifyDBCluster", DBClusterIdentifier="main", CopyTagsToSnapshot=True)
    await rds.must("ModifyDBCluster", DBClusterIdentifier="old", NewDBClusterIdentifier="older")
    await clone(rds, "shop")

    other = Api(world, region="ap-south-1")
    found = [each["DBClusterArn"] for each in (await other.must("DescribeDBClusters"))["DBClusters"]]
    assert found == [arn("cluster", "main"), "arn:aws:rds:eu-west-1:000000000000:cluster:older"]
    renaming = {"DBClusterIdentifier": "older", "NewDBClusterIdentifier": "shop"}
    assert await other("ModifyDBCluster", **renaming) == "DBClusterAlreadyExistsFault"


@simulated
async def test_two_regions_create_and_rename_the_longest_name_at_once(world):
    await world.deploy()
    both, name = [Api(world, region=each) for each in REGIONS], "n" * 63
    made = await asyncio.gather(*(clone(each, name) for each in both))
    assert [each["DBCluster"]["DBClusterIdentifier"] for each in made] == [name, name]
    for rds in both:
        found = await rds.must("ModifyDBCluster", DBClusterIdentifier=name, NewDBClusterIdentifier="shop")
        assert found["DBCluster"]["DBClusterArn"] == f"arn:aws:rds:{rds.region}:000000000000:cluster:shop"


@simulated
async def test_secrets_branches_events_and_scalable_targets_belong_to_one_region(world):
    await world.deploy()
    target = {"ServiceNamespace": "rds", "ScalableDimension": "rds:cluster:ReadReplicaCount"}
    for number, region in enumerate(REGIONS):
        rds, secrets, scaling = (
            Api(world, it, region=region) for it in ("rds", "secretsmanager", autoscaling.SERVICE)
        )
        await clone(rds, "shop")
        events = await rds.must(
            "DescribeEvents", SourceType="db-cluster", SourceIdentifier="shop", StartTime=0
        )
        assert [each["SourceArn"].split(":")[3] for each in events["Events"]] == [region]

        await rds.must("CreateBranch", SourceDBClusterIdentifier="shop", BranchName="b")
        (branch,) = (await rds.must("DescribeBranches", **SHOP))["Branches"]
        assert branch["BranchArn"] == f"arn:aws:rds:{region}:000000000000:branch:shop.b"

        await scaling.must(
            "RegisterScalableTarget", **target, ResourceId="cluster:shop", MinCapacity=0, MaxCapacity=number
        )
        (found,) = (await scaling.must("DescribeScalableTargets", **target))["ScalableTargets"]
        assert (found["ResourceId"], found["MaxCapacity"]) == ("cluster:shop", number)

        assert await secrets("GetSecretValue", SecretId="shop") == "ResourceNotFoundException"
        await secrets.must("CreateSecret", Name="shop", SecretString=region)
        (secret,) = (await secrets.must("ListSecrets"))["SecretList"]
        assert (await secrets.must("GetSecretValue", SecretId=secret["ARN"]))["SecretString"] == region
