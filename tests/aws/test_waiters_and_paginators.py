"""Each waiter and paginator that botocore has for RDS works."""

import botocore.session
import pytest
from botocore import xform_name

from tests.aws.aws_tools import wait

_SESSION = botocore.session.get_session()
WAITERS = _SESSION.get_waiter_model("rds")
PAGINATED = sorted(
    _SESSION.get_component("data_loader").load_service_model("rds", "paginators-1")["pagination"]
)

NAME = "waited-for"
EXISTING = {
    "DBClusterIdentifier": "main",
    "DBInstanceIdentifier": "db1",
    "DBClusterSnapshotIdentifier": NAME,
    "DBClusterParameterGroupName": "default.aurora-postgresql17",
    "DBParameterGroupName": "default.aurora-postgresql17",
    "DBProxyName": NAME,
    "DBParameterGroupFamily": "aurora-postgresql17",
    "Engine": "aurora-postgresql",
    "LogFileName": "postgresql.log",
}
SUBJECTS = {
    "DescribeDBClusters": "DBClusterIdentifier",
    "DescribeDBInstances": "DBInstanceIdentifier",
    "DescribeDBClusterSnapshots": "DBClusterSnapshotIdentifier",
    "DescribeBranches": "BranchName",
}


def required(rds, operation):
    members = rds.meta.service_model.operation_model(operation).input_shape.required_members
    return {each: EXISTING.get(each, "some-name") for each in members}


@pytest.fixture(scope="module")
def existing(rds):
    rds.create_db_cluster_snapshot(DBClusterIdentifier="main", DBClusterSnapshotIdentifier=NAME)
    branch = rds.create_branch(SourceDBClusterIdentifier="main", BranchName=NAME)["Branch"]
    rds.create_db_proxy(DBProxyName=NAME, EngineFamily="POSTGRESQL", RoleArn="a" * 20, VpcSubnetIds=["a"])
    yield EXISTING | {"BranchName": branch["BranchArn"]}
    rds.delete_db_proxy(DBProxyName=NAME)
    rds.delete_branch(DBClusterIdentifier="main", BranchName=NAME)
    rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier=NAME)


@pytest.mark.parametrize("name", WAITERS.waiter_names)
def test_waiter(rds, existing, name):
    operation = WAITERS.get_waiter(name).operation
    if operation in SUBJECTS:
        subject = SUBJECTS[operation]
        wait(rds, xform_name(name), **{subject: existing[subject] + ("-gone" if "Deleted" in name else "")})
    else:  # Sixfold has no such resources
        found = getattr(rds, xform_name(operation))()
        assert [value for key, value in found.items() if key != "ResponseMetadata"] == [[]]


@pytest.mark.parametrize("operation", PAGINATED)
def test_paginator(rds, existing, operation):
    pages = rds.get_paginator(xform_name(operation)).paginate(
        **required(rds, operation), PaginationConfig={"PageSize": 20}
    )
    assert list(pages)
