"""Branches: clones with a writer and an expiry time. The control plane deletes them, so the API needs no
timer.

The branch NAME of the cluster ROOT is the cluster ROOT.NAME. A clone from `sixfold clone --ttl` is a branch
too.
"""

import hashlib
import re
import time
from typing import Final

from api.arns import arn, name_in, new_arn
from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_combination
from api.rds.cluster.clusters import new_cluster
from api.rds.descriptions import cluster_fields
from api.rds.inventory import Inventory, create, read_inventory
from api.rds.protocol.listing import filtered, matches, paged
from api.rds.serverless import capacity_change
from api.rds.tags import tags_in
from api.records import ApiRecord, Fields
from cluster.regional_names import REGIONAL_NAME
from proto import clusters_pb2 as pb
from proto import control_pb2
from volume.errors import Protected

_TTL_S: Final = 24 * 3600
_TTL_S_MAX: Final = 90 * 24 * 3600
_NAME_MAX: Final = 63
_FILTERS: Final = {"root-db-cluster-identifier": "Root", "source-branch": "SourceBranch", "status": "Status"}
_OF_THE_CLUSTER: Final = (
    "DBClusterParameterGroup",
    "DBSubnetGroup",
    "Endpoint",
    "Port",
    "Engine",
    "EngineVersion",
    "HttpEndpointEnabled",
    "IAMDatabaseAuthenticationEnabled",
    "VpcSecurityGroups",
)


async def create_branch(control: ControlClient, given: Fields) -> Fields:
    inventory, name = await read_inventory(control), given["BranchName"]
    root = inventory.cluster(given["SourceDBClusterIdentifier"])
    root_name = inventory.identifier(root.name, "cluster")
    if inventory.find("cluster", root_name) != root.name:
        raise ApiError("InvalidBranchSource", f"{root_name} is in another region: create its branch there")
    _check_new(inventory, root_name, name)
    source, ttl_s = _source_and_ttl(inventory, root, given)
    identifier = _cluster_name(root_name, name)
    request = new_cluster(control, inventory, _inherited(inventory, source), source, identifier)
    request.own_options = False  # also inherit settings that belong to no parameter group
    if scaling := given.get("ScalingConfiguration"):
        request.capacity.CopyFrom(capacity_change(scaling | {"MinCapacity": 0}))
    fields = {
        "BranchName": name,
        REGIONAL_NAME: identifier,
        "Root": root_name,
        "SourceArn": inventory.arn("cluster" if source is root else "branch", source.name),
        "TtlSeconds": ttl_s,
        "ScalingConfiguration": given.get("ScalingConfiguration"),
        "TagList": tags_in(given),
    }
    request.record.append(ApiRecord(arn("branch", request.name), fields, request.name).saved())
    request.ttl_s, request.with_writer = ttl_s, True
    await create(control, request)
    return {"Branch": _find(await read_inventory(control), root_name, name)}


async def describe_branches(control: ControlClient, given: Fields) -> Fields:
    """List branches. A missing one yields an empty list, because botocore's waiter `branch_deleted` does not
    know BranchNotFound.
    """
    inventory, root = await read_inventory(control), given.get("DBClusterIdentifier", "")
    if name := given.get("BranchName"):
        if not root and not name.startswith("arn:"):
            raise invalid_combination("give the branch's ARN, or also DBClusterIdentifier")
        found = _matching(inventory, root, name)
    else:
        found = [each for each in _branches(inventory) if not root or matches(each, "Root", root)]
    if root and not name and not found:
        inventory.cluster(root)
    names = {name_in(each["BranchArn"]): each["BranchName"] for each in _branches(inventory)}
    for each in given.get("Filters", []):
        if each["Name"] == "source-branch":
            each["Values"] = [names.get(name_in(value), value) for value in each["Values"]]
    found = [each | {"SourceBranch": names.get(name_in(each["SourceArn"]), "")} for each in found]
    return paged(given, "Branches", filtered(given, found, _FILTERS), "BranchArn")


async def delete_branch(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    branch = _find(inventory, given["DBClusterIdentifier"], given["BranchName"])
    if children := [
        each["BranchName"] for each in _branches(inventory) if each["SourceArn"] == branch["BranchArn"]
    ]:
        raise ApiError(
            "InvalidBranchState", f"delete the branches of this branch first: {', '.join(children)}"
        )
    request = control_pb2.DeleteClusterRequest(name=inventory.cluster(branch["BranchArn"]).name)
    try:
        await control.change(request)
    except Protected as error:
        raise ApiError("InvalidBranchState", str(error)) from None
    return {"Branch": branch | {"Status": "deleting"}}


def _check_new(inventory: Inventory, root: str, name: str) -> None:
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9-]{0,62}", name):
        raise invalid(
            f"invalid branch name {name!r}: use up to 63 letters, digits and hyphens, beginning with a letter"
        )
    for each in _branches(inventory):
        if name_in(each["BranchArn"]) == root.lower():
            raise ApiError(
                "InvalidBranchSource",
                f"{root} is a branch: give it as SourceBranchName of {each['Root']}",
            )
        if (each["Root"], each["BranchName"].lower()) == (root, name.lower()):
            raise ApiError("BranchAlreadyExists", f"{root} already has a branch {each['BranchName']}")


def _source_and_ttl(inventory: Inventory, root: pb.Cluster, given: Fields) -> tuple[pb.Cluster, int]:
    if "SourceBranchName" not in given:
        if not 1 <= (ttl_s := given.get("TtlSeconds", _TTL_S)) <= _TTL_S_MAX:
            raise invalid(f"TtlSeconds must be from 1 to {_TTL_S_MAX}, which is 90 days")
        return root, ttl_s
    if "TtlSeconds" in given:
        raise invalid_combination("a branch of a branch expires with its parent: omit TtlSeconds")
    parent = _find(inventory, inventory.arn("cluster", root.name), given["SourceBranchName"])
    source = inventory.cluster(parent["BranchArn"])
    left_s = source.expires_s - time.time()
    return source, max(1, int(left_s)) if left_s > 0 else _TTL_S


def _inherited(inventory: Inventory, source: pb.Cluster) -> Fields:
    """Return the restore parameters that give a clone the settings of its source."""
    found, kept = cluster_fields(inventory, source), inventory.record("cluster", source.name).fields
    groups = found | kept
    given = {
        "DBClusterParameterGroupName": inventory.arn("cluster-pg", groups["DBClusterParameterGroup"]),
        "DBSubnetGroupName": inventory.arn("subgrp", groups["DBSubnetGroup"]),
        "EnableHttpEndpoint": found.get("HttpEndpointEnabled"),
        "EnableIAMDatabaseAuthentication": found.get("IAMDatabaseAuthenticationEnabled"),
    }
    return {key: value for key, value in given.items() if value is not None}


def _cluster_name(root: str, branch: str) -> str:
    """Return the branch's cluster name. A name that is too long is truncated and ends with a hash."""
    name = f"{root}.{branch.lower()}"
    if len(name) <= _NAME_MAX:
        return name
    return f"{name[: _NAME_MAX - 9]}.{hashlib.sha256(name.encode()).hexdigest()[:8]}"


def _find(inventory: Inventory, root: str, identifier: str) -> Fields:
    if not (found := _matching(inventory, root, identifier)):
        raise ApiError("BranchNotFound", f"Branch {identifier} not found.")
    return found[0]


def _matching(inventory: Inventory, root: str, identifier: str) -> list[Fields]:
    """Find branches by name or ARN. An empty `root` matches any. The root need not exist, because a branch
    outlives it.
    """
    key = "BranchArn" if identifier.startswith("arn:") else "BranchName"
    return [
        each
        for each in _branches(inventory)
        if (not root or matches(each, "Root", root)) and matches(each, key, identifier)
    ]


def _branches(inventory: Inventory) -> list[Fields]:
    found: dict[str, Fields] = {}
    for each in sorted(inventory.clusters.values(), key=lambda it: it.created_s):
        own = inventory.record("branch", each.name).fields
        if "Root" in own or (each.expires_s and each.source in inventory.clusters):
            parent = found.get(each.source)
            usual: Fields = {
                "BranchName": inventory.identifier(each.name, "cluster"),
                "Root": parent["Root"] if parent else inventory.identifier(each.source, "cluster"),
                "SourceArn": inventory.arn("branch" if parent else "cluster", each.source),
                "TtlSeconds": round(each.expires_s - each.created_s),
                "TagList": [],
            }
            found[each.name] = _fields(inventory, each, usual | own)
    visible = inventory.visible("cluster", found)
    return [each for name, each in found.items() if name in visible]


def _fields(inventory: Inventory, cluster: pb.Cluster, own: Fields) -> Fields:
    described = cluster_fields(inventory, cluster)
    root = inventory.listed("cluster").get(own["Root"])
    has_served = any(each.has_served for each in cluster.instance)
    has_failed = any(each.failure for each in cluster.instance)
    real = {
        "BranchArn": inventory.arn("branch", cluster.name),
        "RootArn": inventory.arn("cluster", root) if root else new_arn("cluster", own["Root"]),
        "BranchResourceId": f"branch-{cluster.number}",
        "BranchCreateTime": cluster.created_s,
        "BranchExpiryTime": cluster.expires_s or None,
        "InternetAccessGatewayEnabled": False,
        "Status": "available" if has_served else "failed" if has_failed else "creating",
    }
    return {key: described.get(key) for key in _OF_THE_CLUSTER} | own | real
