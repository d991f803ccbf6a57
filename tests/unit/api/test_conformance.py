"""Responses, error codes and accepted input agree with botocore's models and examples."""

import json

import pytest
from botocore.loaders import Loader

from api import autoscaling
from api.arns import arn
from api.rds.dispatch import OPERATIONS
from api.rds.protocol.constraints import check_constraints
from api.rds.protocol.model import CODEC
from cluster.security.roles import AccessRole, Principal, key_id_of
from proto import clusters_pb2 as pb
from proto.rights_pb2 import MakeTokenRequest
from tests.unit.api.simulated_api import Api
from tests.unit.control_plane.simulated_deployment import simulated

MAIN = {"DBClusterIdentifier": "main"}
INSTANCE = {"Engine": "aurora-postgresql", "DBInstanceClass": "db.r6g.large"}
CLONE = {"SourceDBClusterIdentifier": "main", "UseLatestRestorableTime": True}
SCALABLE = {"ServiceNamespace": "rds", "ScalableDimension": "rds:cluster:ReadReplicaCount"}
TAGS = [{"Key": "a", "Value": "b"}]
INVALID = "InvalidParameterValue"


def examples(service):
    return Loader().load_service_model(service, "examples-1")["examples"]


async def store_group(deployment, kind, **values):
    """Store a group's record, because ModifyDBParameterGroup needs an engine."""
    parameters = {it: {"ParameterName": it, "ParameterValue": values[it], "Source": "user"} for it in values}
    fields = {
        "DBParameterGroupName": "g",
        "DBParameterGroupFamily": "aurora-postgresql17",
        "Parameters": parameters,
    }
    await deployment.ask(pb.PutRecordsRequest(record=[{"key": arn(kind, "g"), "json": json.dumps(fields)}]))


@pytest.mark.parametrize("state", ["missing", "without instances", "stopped", "running"])
@simulated
async def test_each_operation_on_a_cluster_answers_as_modelled(world, state):
    deployment, rds, name, instance = await world.deploy(), Api(world), "C" * 63, "I" * 63
    if state != "missing":
        await deployment.ask(pb.MakeClusterRequest(name=name, source="main"))
    if state in ("stopped", "running"):
        await deployment.ask(pb.MakeInstanceRequest(cluster=name, name=instance))
        await deployment.until_serving(name)
        await deployment.ask(pb.ChangeClusterRequest(name=name, stopped=state == "stopped"))
    subjects = {
        **dict.fromkeys(("DBClusterIdentifier", "SourceDBClusterIdentifier"), name),
        **dict.fromkeys(("ResourceArn", "ResourceName", "ResourceIdentifier"), arn("cluster", name)),
        "DBInstanceIdentifier": instance,
    }
    optional = subjects | {"SkipFinalSnapshot": True}
    values = optional | INSTANCE | {"Tags": TAGS, "TagKeys": ["a"], "Mode": "sync", "EndpointType": "ANY"}
    values |= {"BacktrackTo": 1, "RoleArn": "arn:aws:iam::000000000000:role/a"}
    last = ["StartDBCluster", "StopDBCluster", "DeleteBranch", "DeleteDBInstance", "DeleteDBCluster"]
    needs_more = {"CreateDBCluster", "DescribeDBLogFiles", "DownloadDBLogFilePortion"}  # an engine
    needs_more.add("CreateDBInstance" if state == "without instances" else "")
    for action in (*sorted(OPERATIONS.keys() - needs_more - {*last}), *last):
        shape = rds.model.operation_model(action).input_shape
        if shape and subjects.keys() & shape.members.keys():
            names = {*shape.required_members, *(optional.keys() & shape.members.keys())}
            found = await rds(action, **{each: values.get(each, "n" * 63) for each in names})
            assert state == "missing" or found not in ("DBClusterNotFoundFault", "ResourceNotFoundFault"), (
                action
            )
    assert name not in await deployment.clusters()


def test_the_examples_of_rds_meet_the_constraints():
    for action, listed in examples("rds").items():
        for each in listed:
            check_constraints(CODEC.model.operation_model(action).input_shape, each["input"])


@simulated
async def test_the_examples_of_secrets_manager_return_their_fields(world):
    await world.deploy()
    secrets, listed = Api(world, "secretsmanager"), examples("secretsmanager")
    del listed["RotateSecret"]  # they need a Lambda function
    first = ["CreateSecret", "PutResourcePolicy", "GetResourcePolicy", "UpdateSecretVersionStage"]
    for name in ("MyExampleSecret", "MyTestDatabaseSecret1"):
        await secrets.must("CreateSecret", Name=name)
    del listed["UpdateSecretVersionStage"][2]  # no example creates its version
    for action in dict.fromkeys([*first, *listed]):
        for each in listed[action]:
            given = {name: value for name, value in each["input"].items() if name != "KmsKeyId"}  # refused
            found = await secrets.must(action, **given)
            assert action == "DescribeSecret" or found.keys() >= each.get("output", {}).keys(), action
    assert await secrets("DeleteSecret", SecretId="gone") == "ResourceNotFoundException"
    await secrets.must("DeleteSecret", SecretId="gone", ForceDeleteWithoutRecovery=True)


@simulated
async def test_a_refused_request_has_the_modelled_code_and_changes_nothing(world):
    deployment, rds = await world.deploy(), Api(world)
    clone, restore = CLONE | {"DBClusterIdentifier": "new"}, "RestoreDBClusterToPointInTime"
    for action, given, code in (
        (restore, clone | {"DBClusterParameterGroupName": "x"}, "DBClusterParameterGroupNotFound"),
        ("ModifyDBCluster", MAIN | {"DBInstanceParameterGroupName": "x"}, "DBParameterGroupNotFound"),
        ("ModifyDBCluster", MAIN | {"DatabaseInsightsMode": "deep"}, INVALID),
        ("ModifyDBCluster", MAIN | {"PreferredMaintenanceWindow": "sunday"}, INVALID),
        ("ModifyDBCluster", MAIN | {"PreferredMaintenanceWindow": "sun:23:45-mon:00:14"}, INVALID),
        (
            "ModifyDBInstance",
            {"DBInstanceIdentifier": "db1", "RotateMasterUserPassword": True},
            "InvalidParameterCombination",
        ),
        ("AddRoleToDBCluster", MAIN | {"RoleArn": "a" * 2049}, INVALID),
        (
            "CreateDBCluster",
            MAIN | {"Engine": "x", "ClusterScalabilityType": "limitless"},
            "InvalidParameterCombination",
        ),
        ("DeleteDBCluster", MAIN | {"DeleteDBInstances": True, "FinalDBSnapshotIdentifier": "last"}, INVALID),
        ("CreateDBInstance", MAIN | INSTANCE | {"DBInstanceIdentifier": "etcd-program"}, INVALID),
        ("ListTagsForResource", {"ResourceName": arn("branch", "main.x")}, "BranchNotFound"),
        (
            "DescribePendingMaintenanceActions",
            {"ResourceIdentifier": arn("db", "x")},
            "ResourceNotFoundFault",
        ),
    ):
        assert await rds(action, **given) == code, given
        assert list(await deployment.clusters()) == ["main"], given
        assert not (await deployment.ask(pb.GetRecordsRequest(prefix="arn:"))).record, given
    await rds.must("ModifyDBCluster", **MAIN, PreferredMaintenanceWindow="Sun:23:45-Mon:00:15")


@simulated
async def test_a_quota_has_its_own_code(world):
    await world.deploy(16 * ["az1"])
    rds, scaling = Api(world), Api(world, autoscaling.SERVICE)
    assert (
        await rds("CreateDBInstance", **MAIN, **INSTANCE, DBInstanceIdentifier="x") == "InstanceQuotaExceeded"
    )
    target = SCALABLE | {"ResourceId": "cluster:main", "MinCapacity": 0, "MaxCapacity": 1}
    tags = {str(number): "" for number in range(51)}
    assert await scaling("RegisterScalableTarget", **target, Tags=tags) == "LimitExceededException"
    made = await scaling.must("RegisterScalableTarget", **target)
    assert (
        await scaling("TagResource", ResourceARN=made["ScalableTargetARN"], Tags=tags)
        == "TooManyTagsException"
    )


@simulated
async def test_a_name_with_capitals_is_found_and_is_not_mistaken_for_another(world):
    deployment, rds, scaling = await world.deploy(), Api(world), Api(world, autoscaling.SERVICE)
    await deployment.clone("Dev")
    await rds.must("AddTagsToResource", ResourceName=arn("db", "dev-db1"), Tags=TAGS)
    assert (await rds.must("DescribeDBInstances", DBInstanceIdentifier="Dev-db1"))["DBInstances"][0][
        "TagList"
    ] == TAGS
    await scaling.must(
        "RegisterScalableTarget", **SCALABLE, ResourceId="cluster:Dev", MinCapacity=0, MaxCapacity=1
    )
    await scaling.must("DeregisterScalableTarget", **SCALABLE, ResourceId="cluster:Dev")
    await rds.must("CreateBranch", SourceDBClusterIdentifier="Dev", BranchName="b")
    await rds.must("DeleteBranch", DBClusterIdentifier="Dev", BranchName="b")
    assert (
        await rds("RestoreDBClusterToPointInTime", **CLONE, DBClusterIdentifier="dev")
        == "DBClusterAlreadyExistsFault"
    )
    await deployment.ask(pb.MakeClusterRequest(name="dev", source="main"))
    assert await rds("DeleteDBCluster", DBClusterIdentifier="Dev", SkipFinalSnapshot=True) == INVALID


@simulated
async def test_the_instances_of_long_branches_have_valid_and_distinct_names(world):
    deployment, rds = await world.deploy(), Api(world)
    for ending in "12":
        await rds.must("CreateBranch", SourceDBClusterIdentifier="main", BranchName="b" * 57 + ending)
    names = {it.name for each in (await deployment.clusters()).values() for it in each.instance}
    assert sorted(map(len, names)) == [len("db1"), 63, 63]


@simulated
async def test_descriptions_are_complete_and_documented_filters_apply(world):
    deployment, rds = await world.deploy(), Api(world)
    role = {"RoleArn": "arn:aws:iam::000000000000:role/a"}
    await rds.must(
        "RestoreDBClusterToPointInTime",
        **CLONE,
        DBClusterIdentifier="a",
        Domain="d-1",
        AssociatedRoles=[role],
    )
    (found,) = (await rds.must("DescribeDBClusters", Filters=[{"Name": "domain", "Values": ["d-1"]}]))[
        "DBClusters"
    ]
    assert found["AssociatedRoles"] == [role | {"Status": "ACTIVE"}]
    await rds.must("ModifyDBCluster", **MAIN, StorageType="aurora")
    (instance,) = (await rds.must("DescribeDBInstances"))["DBInstances"]
    assert instance["StorageType"] == "aurora"
    assert [instance["DBSubnetGroup"]] == (await rds.must("DescribeDBSubnetGroups"))["DBSubnetGroups"]

    await store_group(deployment, "pg", jit="off", work_mem="1024")
    group, only = {"DBParameterGroupName": "g"}, [{"Name": "parameter-name", "Values": ["jit"]}]
    assert (
        len((await rds.must("DescribeDBParameters", **group, Source="user", Filters=only))["Parameters"]) == 1
    )
    await rds.must("ResetDBParameterGroup", **group)
    assert await rds("DescribeDBParameters", **group, Source="user") == {"Parameters": []}


@simulated
async def test_endpoints_of_the_command_line_are_all_listed_and_take_tags(world):
    deployment, rds = await world.deploy(), Api(world)
    for cluster in "abc":
        await deployment.ask(pb.MakeClusterRequest(name=cluster, source="main"))
        for number in range(6):
            await deployment.ask(
                pb.PutEndpointRequest(cluster=cluster, endpoint={"name": f"{cluster}{number}"})
            )
    first = await rds.must("DescribeDBClusterEndpoints", MaxRecords=20)
    second = await rds.must("DescribeDBClusterEndpoints", Marker=first["Marker"])
    listed = (await rds.must("DescribeDBClusterEndpoints"))["DBClusterEndpoints"]
    assert first["DBClusterEndpoints"] + second["DBClusterEndpoints"] == listed
    await rds.must("AddTagsToResource", ResourceName=listed[0]["DBClusterEndpointArn"], Tags=TAGS)


@simulated
async def test_a_viewer_sees_only_the_values_of_parameters_that_hold_no_secrets(world):
    deployment, values = await world.deploy(), {"app.jwt_secret": "hunter2", "work_mem": "8192"}
    await deployment.ask(pb.ChangeClusterRequest(name="main", parameters={"set": values}))
    for kind in ("pg", "cluster-pg"):
        await store_group(deployment, kind, **values)
    for role, value in ((AccessRole.LOOK, "****"), (AccessRole.OPERATE, "hunter2")):
        made = await deployment.ask(MakeTokenRequest(name=role, right=role, lifetime_s=600))
        rds = Api(world, who=Principal(role, role, key_id=key_id_of(made.token)))
        assert (await rds.control.describe())[0].options.settings == values | {"app.jwt_secret": value}
        for kind in ("DB", "DBCluster"):
            found = await rds.must(
                f"Describe{kind}Parameters", **{f"{kind}ParameterGroupName": "g"}, Source="user"
            )
            assert [each["ParameterValue"] for each in found["Parameters"]] == [value, "8192"]


@simulated
async def test_a_policy_may_have_the_cooldowns_that_terraform_sends_by_default(world):
    deployment, scaling = await world.deploy(), Api(world, autoscaling.SERVICE)
    target = SCALABLE | {"ResourceId": "cluster:main"}
    await scaling.must("RegisterScalableTarget", **target, MinCapacity=0, MaxCapacity=1)
    tracking = {"TargetValue": 50, "ScaleInCooldown": 0, "ScaleOutCooldown": 0}
    tracking["PredefinedMetricSpecification"] = {"PredefinedMetricType": "RDSReaderAverageCPUUtilization"}
    await scaling.must(
        "PutScalingPolicy", **target, PolicyName="cpu", TargetTrackingScalingPolicyConfiguration=tracking
    )
    assert (await deployment.clusters())["main"].scaling.target == 50
