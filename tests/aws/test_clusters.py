"""Clusters, instances, groups and tags through boto3, and what the api process refuses."""

import http.client
import socket

import psycopg
import pytest

from api.app import BODY_BYTES_MAX
from api.arns import arn
from runtime.aws.signature import read_access_key
from runtime.network.addresses import host_and_port
from tests.aws.aws_tools import key_file_of, refused, url_of, wait

PASSWORD = "it's a password"
ENGINE = "aurora-postgresql"
NEW = {"Engine": ENGINE, "MasterUsername": "keeper", "MasterUserPassword": PASSWORD}


def described(rds, name):
    return rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]


def connect(rds, name, password=PASSWORD):
    found = described(rds, name)
    return psycopg.connect(
        host=found["Endpoint"],
        port=found["Port"],
        user="keeper",
        password=password,
        dbname="postgres",
        autocommit=True,
    )


def add_instance(rds, cluster, name, **more):
    rds.create_db_instance(
        DBInstanceIdentifier=name,
        DBClusterIdentifier=cluster,
        DBInstanceClass="db.t4g.medium",
        Engine=ENGINE,
        **more,
    )


def set_parameter(rds, group, name, value):
    parameter = {"ParameterName": name, "ParameterValue": value, "ApplyMethod": "immediate"}
    rds.modify_db_cluster_parameter_group(DBClusterParameterGroupName=group, Parameters=[parameter])


def add_group(rds, name, family="aurora-postgresql17"):
    rds.create_db_cluster_parameter_group(
        DBClusterParameterGroupName=name, DBParameterGroupFamily=family, Description="for a test"
    )


def test_the_life_of_a_cluster_with_a_reader(cluster, rds):
    add_group(rds, name := "pair")
    rds.create_db_cluster(DBClusterIdentifier=name.title(), DBClusterParameterGroupName=name, **NEW)
    wait(rds, "db_cluster_available", DBClusterIdentifier=name.upper())
    add_instance(rds, name, "pair-a")
    add_instance(rds, name, "pair-b", AvailabilityZone="us-west-2c", PromotionTier=7)
    wait(rds, "db_instance_available", Filters=[{"Name": "db-cluster-id", "Values": [arn("cluster", name)]}])
    with connect(rds, name) as writer:
        writer.execute("CREATE TABLE kept AS SELECT 42 AS answer")
    lines = cluster.must("status", "--cluster", name).splitlines()
    assert any("pair-b" in line and "az3" in line for line in lines)
    members = described(rds, name)["DBClusterMembers"]
    assert [(each["IsClusterWriter"], each["PromotionTier"]) for each in members] == [(True, 1), (False, 7)]

    check_a_static_parameter_applies_after_a_reboot(rds, name)
    check_a_copy_has_only_the_parameters_of_its_request(rds, name)
    check_what_is_in_use_or_protected_cannot_be_deleted(rds, name)
    check_a_new_password_reaches_the_successor_of_a_deleted_writer(cluster, rds, name)

    rds.delete_db_cluster(DBClusterIdentifier=name, SkipFinalSnapshot=True, DeleteDBInstances=True)
    wait(rds, "db_cluster_deleted", DBClusterIdentifier=name)
    rds.delete_db_cluster_parameter_group(DBClusterParameterGroupName=name)


def check_a_static_parameter_applies_after_a_reboot(rds, name):
    set_parameter(rds, name, "work_mem", "7MB")
    set_parameter(rds, name, "max_connections", "123")
    wait(rds, "db_cluster_available", DBClusterIdentifier=name)
    assert described(rds, name)["DBClusterMembers"][0]["DBClusterParameterGroupStatus"] == "pending-reboot"
    rds.reboot_db_instance(DBInstanceIdentifier="pair-a")
    wait(rds, "db_instance_available", DBInstanceIdentifier="pair-a")
    with connect(rds, name) as writer:
        assert writer.execute("SHOW max_connections").fetchone() == ("123",)


def check_a_copy_has_only_the_parameters_of_its_request(rds, name):
    rds.restore_db_cluster_to_point_in_time(
        DBClusterIdentifier="untuned", SourceDBClusterIdentifier=name, UseLatestRestorableTime=True
    )
    add_instance(rds, "untuned", "untuned-a")
    wait(rds, "db_instance_available", DBInstanceIdentifier="untuned-a")
    for asked, size in ((name, "7MB"), ("untuned", "4MB")):
        with connect(rds, asked) as writer:
            assert writer.execute("SHOW work_mem").fetchone() == (size,)
    rds.delete_db_cluster(DBClusterIdentifier="untuned", SkipFinalSnapshot=True, DeleteDBInstances=True)


def check_what_is_in_use_or_protected_cannot_be_deleted(rds, name):
    with refused("InvalidDBParameterGroupState", name):
        rds.delete_db_cluster_parameter_group(DBClusterParameterGroupName=name)
    with refused("InvalidDBClusterStateFault", "pair-a, pair-b"):
        rds.delete_db_cluster(DBClusterIdentifier=name, SkipFinalSnapshot=True)
    rds.modify_db_cluster(DBClusterIdentifier=name, DeletionProtection=True)
    with refused("InvalidParameterCombination", "deletion protection"):
        rds.delete_db_cluster(DBClusterIdentifier=name, SkipFinalSnapshot=True, DeleteDBInstances=True)
    rds.modify_db_cluster(DBClusterIdentifier=name, DeletionProtection=False)


def check_a_new_password_reaches_the_successor_of_a_deleted_writer(cluster, rds, name):
    wait(rds, "db_instance_available", DBInstanceIdentifier="pair-b")
    rds.delete_db_instance(DBInstanceIdentifier="pair-a")
    wait(rds, "db_instance_deleted", DBInstanceIdentifier="pair-a")
    rds.modify_db_cluster(DBClusterIdentifier=name, MasterUserPassword="another one")
    wait(rds, "db_instance_available", DBInstanceIdentifier="pair-b")
    with connect(rds, name, "another one") as writer:
        assert writer.execute("UPDATE kept SET answer = answer + 1 RETURNING answer").fetchone() == (43,)
    stored = b"".join(file.read_bytes() for file in cluster.folder.data_dir("control").glob("metadata.db*"))
    assert b"keeper" in stored and PASSWORD.encode() not in stored and b"another one" not in stored


def test_the_api_describes_and_modifies_a_cluster_of_the_command_line(cluster, rds):
    main = described(rds, "main")
    assert (main["Engine"], main["Endpoint"], main["Port"]) == (ENGINE, "127.0.0.1", cluster.port)
    rds.modify_db_cluster(DBClusterIdentifier="main", BackupRetentionPeriod=2)
    assert "2 days" in cluster.must("clusters", "show")
    cluster.must("clusters", "set", "--retention", "1 day")
    assert described(rds, "main")["BackupRetentionPeriod"] == 1
    for resource in (main["DBClusterArn"], arn("db", main["DBClusterMembers"][0]["DBInstanceIdentifier"])):
        rds.add_tags_to_resource(ResourceName=resource, Tags=[{"Key": key, "Value": "<&>"} for key in "ab"])
        rds.remove_tags_from_resource(ResourceName=resource, TagKeys=["a"])
        assert rds.list_tags_for_resource(ResourceName=resource)["TagList"] == [{"Key": "b", "Value": "<&>"}]
    with refused("InvalidParameterValue"):
        rds.delete_db_cluster(DBClusterIdentifier="main", SkipFinalSnapshot=True, DeleteDBInstances=True)


def test_a_create_whose_answer_was_lost_can_be_repeated(aws, rds):
    def same_call(request, **_):
        request.headers["amz-sdk-invocation-id"] = "the same call"

    repeating = aws("rds")
    repeating.meta.events.register("before-send.rds.CreateDBCluster", same_call)
    first, second = (
        repeating.create_db_cluster(DBClusterIdentifier="twice", **NEW)["DBCluster"] for _ in range(2)
    )
    assert first["DbClusterResourceId"] == second["DbClusterResourceId"]
    with refused("DBClusterAlreadyExistsFault"):
        rds.create_db_cluster(DBClusterIdentifier="twice", **NEW)
    rds.delete_db_cluster(DBClusterIdentifier="twice", SkipFinalSnapshot=True)


@pytest.mark.parametrize(
    ("change", "code", "words"),
    [
        ({"DBClusterIdentifier": "a--b"}, "InvalidParameterValue", "hyphens"),
        ({"Engine": "oracle-ee"}, "InvalidParameterValue", "aurora-mysql"),
        ({"MasterUserPassword": "short"}, "InvalidParameterValue", "8 to"),
        ({"BackupRetentionPeriod": 36}, "InvalidParameterValue", "1 to 35"),
        ({"DBSubnetGroupName": "none"}, "DBSubnetGroupNotFoundFault", "none"),
        ({"DBClusterParameterGroupName": "none"}, "DBClusterParameterGroupNotFound", "none"),
        ({"DBClusterParameterGroupName": "default.aurora-mysql8.0"}, "InvalidParameterCombination", ENGINE),
    ],
)
def test_a_bad_cluster_is_refused_and_leaves_nothing(rds, change, code, words):
    with refused(code, words):
        rds.create_db_cluster(**{"DBClusterIdentifier": "bad", **NEW, **change})
    with refused("DBClusterNotFoundFault"):
        described(rds, "bad")


@pytest.mark.parametrize(
    ("family", "name", "value"),
    [
        ("aurora-postgresql17", "work_memory", "1"),
        ("aurora-postgresql17", "work_mem", "much"),
        ("aurora-postgresql17", "fsync", "off"),
        ("aurora-mysql8.4", "max_conections", "1"),
    ],
)
def test_a_bad_parameter_is_refused(rds, family, name, value):
    add_group(rds, "bad", family)
    with refused("InvalidParameterValue", name):
        set_parameter(rds, "bad", name, value)
    assert (
        rds.describe_db_cluster_parameters(DBClusterParameterGroupName="bad", Source="user")["Parameters"]
        == []
    )
    rds.delete_db_cluster_parameter_group(DBClusterParameterGroupName="bad")


def test_pages_have_every_item_once(rds):
    names = [f"paged-{number:02}" for number in range(45)]
    for name in names:
        rds.create_db_subnet_group(DBSubnetGroupName=name, DBSubnetGroupDescription="-", SubnetIds=["a", "b"])
    pages = list(rds.get_paginator("describe_db_subnet_groups").paginate(PaginationConfig={"PageSize": 20}))
    found = [each["DBSubnetGroupName"] for page in pages for each in page["DBSubnetGroups"]]
    assert len(pages) == 3 and [name for name in found if name in names] == names
    for name in names:
        rds.delete_db_subnet_group(DBSubnetGroupName=name)


def test_only_the_access_key_opens_the_api(aws):
    with refused("SignatureDoesNotMatch"):
        aws("rds", aws_secret_access_key="wrong").describe_db_clusters()
    with refused("InvalidClientTokenId", "sixfold up"):
        aws("rds", aws_access_key_id="WRONG").describe_db_clusters()
    assert aws("sts").get_caller_identity()["Account"] == "000000000000"


@pytest.mark.parametrize(("length", "status"), [(0, 403), (BODY_BYTES_MAX + 1, 413)])
def test_an_unsigned_or_large_request_is_refused_before_its_body(cluster, length, status):
    connection = http.client.HTTPConnection(cluster.spec().process("api").address, timeout=20)
    connection.request("POST", "/", headers={"Content-Length": str(length)})
    assert connection.getresponse().status == status
    connection.close()


def test_a_slow_client_blocks_no_other_client(cluster, rds):
    with socket.create_connection(host_and_port(cluster.spec().process("api").address)) as slow:
        slow.sendall(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\nAction=")
        assert described(rds, "main")


def test_up_prints_the_lines_to_paste_but_not_the_secret(cluster):
    printed = cluster.must("up", "--detach")
    assert f"AWS_SHARED_CREDENTIALS_FILE={key_file_of(cluster)}" in printed and url_of(cluster) in printed
    assert read_access_key(key_file_of(cluster)).secret not in printed + "".join(cluster.logs().values())
