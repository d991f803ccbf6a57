"""Secrets Manager, tested with boto3."""

import json
import string

from tests.aws.aws_tools import refused


def test_a_secret_is_made_read_described_and_deleted(aws):
    secrets = aws("secretsmanager")
    request = {"Name": "app/Key", "SecretString": "hunter2", "ClientRequestToken": "t" * 32}
    arn = secrets.create_secret(**request)["ARN"]
    assert secrets.create_secret(**request)["ARN"] == arn
    with refused("ResourceExistsException"):
        secrets.create_secret(Name="app/Key", SecretString="another")
    for secret_id in ("app/Key", arn, arn[:-7]):
        assert secrets.get_secret_value(SecretId=secret_id)["SecretString"] == "hunter2"
    described = secrets.describe_secret(SecretId=arn)
    assert described["VersionIdsToStages"] == {"t" * 32: ["AWSCURRENT"]} and "hunter2" not in str(described)

    secrets.delete_secret(SecretId=arn, RecoveryWindowInDays=7)
    with refused("InvalidRequestException", "marked for deletion"):
        secrets.get_secret_value(SecretId=arn)
    secrets.restore_secret(SecretId=arn)
    assert secrets.get_secret_value(SecretId=arn)["SecretString"] == "hunter2"

    secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)
    secrets.create_secret(Name="app/Key", SecretBinary=b"\0\xff")
    assert secrets.get_secret_value(SecretId="app/Key")["SecretBinary"] == b"\0\xff"
    for gone in (arn, "app/K"):
        with refused("ResourceNotFoundException"):
            secrets.get_secret_value(SecretId=gone)


def test_bad_requests_say_what_is_wrong(aws):
    secrets = aws("secretsmanager")
    with refused("InvalidParameterException", "letters"):
        secrets.create_secret(Name="a b", SecretString="x")
    with refused("InvalidParameterException", "at most 65536"):
        secrets.create_secret(Name="long", SecretString="x" * 65537)
    with refused("InvalidAction", "does not support StopReplicationToReplica"):
        secrets.stop_replication_to_replica(SecretId="x")


def test_a_managed_secret_comes_and_goes_with_its_cluster(aws, rds):
    secrets, named = aws("secretsmanager"), {"DBClusterIdentifier": "managed"}
    made = rds.create_db_cluster(
        **named,
        Engine="aurora-postgresql",
        MasterUsername="boss",
        ManageMasterUserPassword=True,
        EnableHttpEndpoint=True,
    )["DBCluster"]
    first = made["MasterUserSecret"]["SecretArn"]
    with refused("DatabaseNotFoundException", "no instance"):
        aws("rds-data").begin_transaction(resourceArn=made["DBClusterArn"], secretArn=first)
    with refused("InvalidParameterCombination", "MasterUserPassword"):
        rds.modify_db_cluster(**named, ManageMasterUserPassword=False)
    own = rds.modify_db_cluster(**named, ManageMasterUserPassword=False, MasterUserPassword="my-own-one")
    assert "MasterUserSecret" not in own["DBCluster"]
    second = rds.modify_db_cluster(**named, ManageMasterUserPassword=True)["DBCluster"]["MasterUserSecret"]
    assert '"username": "boss"' in secrets.get_secret_value(SecretId=second["SecretArn"])["SecretString"]
    rds.delete_db_cluster(**named, SkipFinalSnapshot=True)
    for gone in (first, second["SecretArn"]):
        with refused("ResourceNotFoundException"):
            secrets.describe_secret(SecretId=gone)


def test_a_secret_without_a_value_gets_versions_whose_stages_move(aws):
    secrets, named = aws("secretsmanager", region_name="eu-west-1"), {"SecretId": "staged"}
    made = secrets.create_secret(Name="staged")
    assert ":eu-west-1:" in made["ARN"] and "VersionId" not in made
    with refused("ResourceNotFoundException", "AWSCURRENT"):
        secrets.get_secret_value(**named)

    def value(**version):
        return secrets.get_secret_value(SecretId=made["ARN"], **version)["SecretString"]

    first = secrets.put_secret_value(**named, SecretString="one")["VersionId"]
    secrets.put_secret_value(**named, SecretString="one", ClientRequestToken=first)
    with refused("ResourceExistsException"):
        secrets.put_secret_value(**named, SecretString="other", ClientRequestToken=first)
    second = secrets.update_secret(**named, SecretString="two", Description="staged")["VersionId"]
    third = secrets.put_secret_value(**named, SecretString="three", VersionStages=["AWSPENDING"])["VersionId"]
    assert (value(), value(VersionStage="AWSPREVIOUS"), value(VersionStage="AWSPENDING")) == (
        "two",
        "one",
        "three",
    )

    promotion = {"VersionStage": "AWSCURRENT", "MoveToVersionId": third}
    with refused("InvalidParameterException", "RemoveFromVersionId"):
        secrets.update_secret_version_stage(**named, **promotion)
    secrets.update_secret_version_stage(**named, **promotion, RemoveFromVersionId=second)
    secrets.update_secret_version_stage(**named, VersionStage="AWSPENDING", RemoveFromVersionId=third)
    stages = secrets.describe_secret(**named)["VersionIdsToStages"]
    assert stages == {second: ["AWSPREVIOUS"], third: ["AWSCURRENT"]}
    assert (value(), value(VersionId=first)) == ("three", "one")
    assert len(secrets.list_secret_version_ids(**named, IncludeDeprecated=True)["Versions"]) == 3
    with refused("InvalidRequestException", "no rotation functions"):
        secrets.rotate_secret(**named)


def test_secrets_are_tagged_filtered_and_paged(aws):
    secrets, names = aws("secretsmanager"), [f"listed/{number}" for number in range(5)]
    for name in names:
        secrets.create_secret(Name=name, SecretString=f"of {name}", Tags=[{"Key": "team", "Value": "shop"}])
    secrets.tag_resource(SecretId=names[1], Tags=[{"Key": "team", "Value": "blog"}])
    secrets.untag_resource(SecretId=names[2], TagKeys=["team"])
    secrets.delete_secret(SecretId=names[4])
    own = {"Key": "name", "Values": ["listed/"]}

    def listed(*filters, **more):
        pages = secrets.get_paginator("list_secrets").paginate(
            Filters=[own, *filters], PaginationConfig={"PageSize": 2}, **more
        )
        found = pages.build_full_result()["SecretList"]
        assert "of listed" not in str(found)
        return [names.index(each["Name"]) for each in found]

    assert listed(SortBy="name") == [0, 1, 2, 3]
    assert listed(SortBy="name", SortOrder="desc", IncludePlannedDeletion=True) == [4, 3, 2, 1, 0]
    assert listed({"Key": "tag-value", "Values": ["bl"]}) == [1]
    assert listed({"Key": "tag-key", "Values": ["!team"]}) == [2]
    batch = secrets.batch_get_secret_value(SecretIdList=[names[0], "missing"])
    assert [each["SecretString"] for each in batch["SecretValues"]] == ["of listed/0"]
    assert [each["ErrorCode"] for each in batch["Errors"]] == ["ResourceNotFoundException"]


def test_a_resource_policy_is_checked_and_stored(aws):
    secrets, named = aws("secretsmanager"), {"SecretId": "guarded"}
    secrets.create_secret(Name="guarded")
    public = json.dumps({"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "*"}]})
    with refused("MalformedPolicyDocumentException"):
        secrets.put_resource_policy(**named, ResourcePolicy="[]")
    with refused("PublicPolicyException"):
        secrets.put_resource_policy(**named, ResourcePolicy=public, BlockPublicPolicy=True)
    secrets.put_resource_policy(**named, ResourcePolicy=public)
    assert secrets.get_resource_policy(**named)["ResourcePolicy"] == public
    secrets.delete_resource_policy(**named)
    assert "ResourcePolicy" not in secrets.get_resource_policy(**named)


def test_a_random_password_has_the_chosen_characters(aws):
    chosen = {"ExcludePunctuation": True, "ExcludeUppercase": True, "ExcludeCharacters": "012345678"}
    password = aws("secretsmanager").get_random_password(PasswordLength=40, **chosen)["RandomPassword"]
    assert len(password) == 40 and set(password) - set(string.ascii_lowercase) == {"9"}
