"""Which access to S3 a cluster gets, and who may set and see it."""

import json

import pytest

from clients.instance import assignment_from, assignment_message
from cluster.assignment import Assignment
from cluster.security.protection import cluster_key
from cluster.security.roles import Action
from cluster.security.s3_access import S3Access, validated
from control_plane.auth.actions import action_of, describe_request
from proto import clusters_pb2 as pb
from tests.unit.control_plane.simulated_deployment import simulated
from volume.errors import InvalidRequest

ACCESS = {
    "export_to": ("s3://data",),
    "endpoint": "http://127.0.0.1:1",
    "access_key": "hidden",
    "secret": "hidden",
}


@simulated
async def test_no_copy_inherits_the_access_and_no_description_has_the_keys(world):
    deployment = await world.deploy()
    assert (await deployment.clusters())["main"].s3.export_to == ["all"]
    await deployment.ask(pb.ChangeClusterRequest(name="main", s3=ACCESS))
    await deployment.ask(pb.MakeClusterRequest(name="dev", source="main"))
    found = await deployment.clusters()
    assert found["main"].s3.export_to == ["s3://data"] and "hidden" not in str(found)
    assert not found["dev"].s3.ListFields()
    await deployment.ask(pb.ChangeClusterRequest(name="main", s3={}))
    assert not (await deployment.clusters())["main"].s3.ListFields()


@simulated
async def test_a_cluster_of_the_api_needs_a_role_for_each_direction(world):
    deployment = await world.deploy()
    record = pb.Record(key=cluster_key("shop"), json="{}", cluster="shop")
    await deployment.ask(
        pb.MakeClusterRequest(name="shop", engine="postgres", aurora_defaults=True, record=[record])
    )
    assert (await deployment.clusters())["shop"].s3.missing_roles == ["s3Import", "s3Export"]
    record.json, record.version = json.dumps({"AssociatedRoles": [{"FeatureName": "s3Import"}, 7]}), 1
    await deployment.ask(pb.PutRecordsRequest(record=[record]))
    assert (await deployment.clusters())["shop"].s3.missing_roles == ["s3Export"]


def test_only_an_administrator_sets_the_keys_and_only_instances_get_them():
    method, request = (
        "/sixfold.clusters.Clusters/ChangeCluster",
        pb.ChangeClusterRequest(s3=ACCESS).SerializeToString(),
    )
    assert action_of(method, request) is Action.ADMINISTER
    assignment = Assignment(s3=S3Access(**ACCESS, backups=("s3://data/backup",)))
    assert "hidden" not in describe_request(method, request) + repr(assignment)
    assert assignment_from(assignment_message("db1", assignment)).s3 == assignment.s3


@pytest.mark.parametrize(
    "change",
    [
        {"access_key": ""},
        {"secret": ""},
        {"token": "a\nb"},
        {"region": "a/b"},
        {"endpoint": "http://user@127.0.0.1"},
        {"export_to": ("data",)},
        {"export_to": ("s3://data/*",)},
        {"export_to": ("s3://moto-api",)},
        {"export_to": ("s3://data/a/../b",)},
    ],
)
def test_malformed_access_is_refused(change):
    with pytest.raises(InvalidRequest):
        validated(S3Access(**ACCESS | change))
