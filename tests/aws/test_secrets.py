"""Secrets Manager, tested with boto3."""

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
    with refused("InvalidAction", "does not support ListSecrets"):
        secrets.list_secrets()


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
