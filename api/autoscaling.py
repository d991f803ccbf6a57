"""Application Auto Scaling for the readers of clusters. Other namespaces belong to the fallback.

A scalable target is one API record of its cluster, with its tags and its policy. Together they set the cluster's
autoscaling, as `sixfold clusters set` does.
"""

import asyncio
import json
import time
from functools import partial
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from api.arns import ACCOUNT
from api.control_client import ControlClient
from api.current_request import REQUEST_REGION
from api.errors import ApiError
from api.protocols.json_protocol import read_json
from api.rds.inventory import Inventory, read_inventory
from api.rds.tags import TAGS_MAX
from api.records import ApiRecord, Fields, despite_conflicts, get_records, pick, put_records
from cluster.capacity import COOLDOWN_S_MAX, READERS_MAX, Load
from cluster.security.roles import Action
from proto.capacity_pb2 import Scaling, SetScalingRequest
from runtime.aws.signature import SignatureScope
from volume.errors import InvalidRequest

SERVICE: Final = "application-autoscaling"

_PREFIX: Final = "scalable-target:"
_IN_ARN: Final = ":scalable-target/rds-"
_DIMENSION: Final = "rds:cluster:ReadReplicaCount"
_TRACKING: Final = "TargetTrackingScalingPolicyConfiguration"
_LOADS: Final = {
    "RDSReaderAverageCPUUtilization": Load.CPU,
    "RDSReaderAverageDatabaseConnections": Load.CONNECTIONS,
}
_SUSPENDED: Final = ("DynamicScalingInSuspended", "DynamicScalingOutSuspended")
_COOLDOWN_S: Final = 300


def is_for_rds(body: bytes) -> bool:
    try:
        given = json.loads(body)
        return given.get("ServiceNamespace") == "rds" or _IN_ARN in given.get("ResourceARN", "")
    except (ValueError, AttributeError, TypeError, RecursionError):
        return True  # `answer` reports the error


async def answer(control: ControlClient, request: Request, body: bytes, _: SignatureScope) -> Response:
    action = request.headers.get("x-amz-target", "").rpartition(".")[2]
    if action not in _OPERATIONS:
        raise _invalid(f"Sixfold does not support {action[:64]} for RDS, only {', '.join(_OPERATIONS)}")
    needed = Action.LOOK if action.startswith(("Describe", "List")) else Action.OPERATE
    control = await control.admit(needed, f"{SERVICE}:{action}")
    given = await asyncio.to_thread(read_json, SERVICE, action, body, "ValidationException")
    if given.get("ScalableDimension", _DIMENSION) != _DIMENSION:
        raise _invalid(f"the only ScalableDimension of RDS is {_DIMENSION}")
    result = await despite_conflicts(partial(_OPERATIONS[action], control, given))
    return JSONResponse(result, media_type="application/x-amz-json-1.1")


def _invalid(message: str) -> ApiError:
    return ApiError("ValidationException", message)


async def _register_target(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    if (cluster := inventory.clusters.get(_cluster_in(inventory, given["ResourceId"]))) is None:
        raise _invalid(f"{given['ResourceId']} does not exist: a ResourceId is cluster:NAME")
    key, region = f"{_PREFIX}{cluster.number}", REQUEST_REGION.get()
    new = {
        "ScalableTargetARN": f"arn:aws:{SERVICE}:{region}:{ACCOUNT}{_IN_ARN}{cluster.number}",
        "RoleARN": f"arn:aws:iam::{ACCOUNT}:role/AWSServiceRoleForApplicationAutoScaling_RDSCluster",
        "CreationTime": time.time(),
        "SuspendedState": dict.fromkeys((*_SUSPENDED, "ScheduledScalingSuspended"), False),
        "Tags": {},
    }
    target = (await get_records(control, key)).get(key, ApiRecord(key, new, cluster.name))
    suspended = target.fields["SuspendedState"] | given.get("SuspendedState", {})
    target = _tagged(target, given.get("Tags", {}), "LimitExceededException").with_fields(
        pick(given, "MinCapacity", "MaxCapacity", "RoleARN") | {"SuspendedState": suspended}
    )
    if not 0 <= target.fields.get("MinCapacity", -1) <= target.fields.get("MaxCapacity", -1) <= READERS_MAX:
        raise _invalid(f"give MinCapacity and MaxCapacity in this order, from 0 to {READERS_MAX}")
    if len({suspended[name] for name in _SUSPENDED}) > 1:
        raise _invalid("Sixfold cannot suspend one direction: suspend both scaling in and scaling out")
    if target.fields.get("Policy"):
        await _apply(control, target)
    await put_records(control, target.saved())
    return pick(target.fields, "ScalableTargetARN")


async def _deregister_target(control: ControlClient, given: Fields) -> Fields:
    target = await _target(control, given)
    if target.fields.get("Policy"):
        await control.change(SetScalingRequest(cluster=target.cluster))
    await put_records(control, target.removed())
    return {}


async def _put_policy(control: ControlClient, given: Fields) -> Fields:
    target, tracking = await _target(control, given), given.get(_TRACKING, {})
    metric = tracking.get("PredefinedMetricSpecification", {}).get("PredefinedMetricType")
    others = pick(given, "StepScalingPolicyConfiguration", "PredictiveScalingPolicyConfiguration")
    if metric not in _LOADS or others or tracking.get("DisableScaleIn"):
        raise _invalid(f"Sixfold has only target tracking of {' or '.join(_LOADS)}, without DisableScaleIn")
    if not all(0 <= tracking.get(it, 0) <= COOLDOWN_S_MAX for it in ("ScaleInCooldown", "ScaleOutCooldown")):
        raise _invalid(f"a cooldown is from 0 to {COOLDOWN_S_MAX} seconds")
    name = given["PolicyName"]
    arn = f"{target.fields['ScalableTargetARN']}:policyName/{name}"
    policy = target.fields.get("Policy") or {
        "PolicyName": name,
        "PolicyARN": arn,
        "CreationTime": time.time(),
    }
    if policy["PolicyName"] != name:
        raise ApiError(
            "LimitExceededException", f"a cluster can have one policy, and {policy['PolicyName']} exists"
        )
    target = target.with_fields(
        {"Policy": policy | {"PolicyType": "TargetTrackingScaling", _TRACKING: tracking}}
    )
    await _apply(control, target)
    await put_records(control, target.saved())
    return {"PolicyARN": policy["PolicyARN"], "Alarms": []}


async def _delete_policy(control: ControlClient, given: Fields) -> Fields:
    target = await _target(control, given)
    if (target.fields.get("Policy") or {}).get("PolicyName") != given["PolicyName"]:
        raise ApiError("ObjectNotFoundException", f"No scaling policy found: {given['PolicyName']}")
    await control.change(SetScalingRequest(cluster=target.cluster))
    await put_records(control, target.with_fields({"Policy": None}).saved())
    return {}


async def _apply(control: ControlClient, target: ApiRecord) -> None:
    """Set the cluster's autoscaling from a target that has a policy."""
    fields, tracking = target.fields, target.fields["Policy"][_TRACKING]
    scaling = Scaling(
        min_readers=fields["MinCapacity"],
        max_readers=fields["MaxCapacity"],
        load=_LOADS[tracking["PredefinedMetricSpecification"]["PredefinedMetricType"]],
        target=float(tracking["TargetValue"]),
        # Terraform sends 0 for an omitted cooldown, and the control plane needs at least a second.
        out_cooldown_s=max(1, tracking.get("ScaleOutCooldown", _COOLDOWN_S)),
        in_cooldown_s=max(1, tracking.get("ScaleInCooldown", _COOLDOWN_S)),
    )
    is_suspended = fields["SuspendedState"][_SUSPENDED[0]]
    try:
        await control.change(
            SetScalingRequest(cluster=target.cluster, scaling=None if is_suspended else scaling)
        )
    except InvalidRequest as error:
        raise _invalid(str(error)) from None


async def _describe_targets(control: ControlClient, given: Fields) -> Fields:
    shown = ("ScalableTargetARN", "RoleARN", "CreationTime", "SuspendedState", "MinCapacity", "MaxCapacity")
    targets = await _targets(control, given.get("ResourceIds", []))
    return _page(given, "ScalableTargets", [_resource(each) | pick(each.fields, *shown) for each in targets])


async def _describe_policies(control: ControlClient, given: Fields) -> Fields:
    targets = await _targets(control, [given["ResourceId"]] if "ResourceId" in given else [])
    found = [_resource(each) | each.fields["Policy"] for each in targets if each.fields.get("Policy")]
    names = given.get("PolicyNames")
    return _page(
        given, "ScalingPolicies", [each for each in found if not names or each["PolicyName"] in names]
    )


def _page(given: Fields, name: str, items: list[Fields]) -> Fields:
    rest = [each for each in items if each["ResourceId"] > given.get("NextToken", "")]
    page = rest[: max(1, given.get("MaxResults", len(rest)))]
    return {name: page} | ({"NextToken": page[-1]["ResourceId"]} if len(page) < len(rest) else {})


def _resource(target: ApiRecord) -> Fields:
    return {
        "ServiceNamespace": "rds",
        "ResourceId": target.fields["ResourceId"],
        "ScalableDimension": _DIMENSION,
    }


async def _targets(control: ControlClient, resource_ids: list[str]) -> list[ApiRecord]:
    """Return the region's targets with these IDs; without IDs, all of them. Each has its present ResourceId."""
    inventory = await read_inventory(control)
    wanted = {_cluster_in(inventory, each) for each in resource_ids}
    targets = {each.cluster: each for each in (await get_records(control, _PREFIX)).values()}
    return [
        targets[name].with_fields({"ResourceId": f"cluster:{identifier}"})
        for identifier, name in sorted(inventory.listed("cluster").items())
        if name in targets and (not wanted or name in wanted)
    ]


def _cluster_in(inventory: Inventory, resource_id: str) -> str:
    kind, _, identifier = resource_id.partition(":")
    return inventory.find("cluster", identifier) if kind.lower() == "cluster" else ""


async def _target(control: ControlClient, given: Fields) -> ApiRecord:
    if found := await _targets(control, [given["ResourceId"]]):
        return found[0]
    raise ApiError("ObjectNotFoundException", f"No scalable target registered for {given['ResourceId']}")


async def _target_by_arn(control: ControlClient, given: Fields) -> ApiRecord:
    for each in await _targets(control, []):
        if each.fields["ScalableTargetARN"] == given["ResourceARN"]:
            return each
    raise ApiError("ResourceNotFoundException", f"{given['ResourceARN']} not found.")


def _tagged(target: ApiRecord, added: dict[str, str], too_many: str) -> ApiRecord:
    """Add the tags. `too_many` is the operation's error code."""
    tags = target.fields["Tags"] | added
    if len(tags) > TAGS_MAX:
        raise ApiError(too_many, f"a resource has at most {TAGS_MAX} tags")
    return target.with_fields({"Tags": tags})


async def _list_tags(control: ControlClient, given: Fields) -> Fields:
    return pick((await _target_by_arn(control, given)).fields, "Tags")


async def _tag(control: ControlClient, given: Fields) -> Fields:
    target = _tagged(await _target_by_arn(control, given), given["Tags"], "TooManyTagsException")
    await put_records(control, target.saved())
    return {}


async def _untag(control: ControlClient, given: Fields) -> Fields:
    target = await _target_by_arn(control, given)
    left = {key: value for key, value in target.fields["Tags"].items() if key not in given["TagKeys"]}
    await put_records(control, target.with_fields({"Tags": left}).saved())
    return {}


_OPERATIONS: Final = {
    "RegisterScalableTarget": _register_target,
    "DeregisterScalableTarget": _deregister_target,
    "DescribeScalableTargets": _describe_targets,
    "PutScalingPolicy": _put_policy,
    "DeleteScalingPolicy": _delete_policy,
    "DescribeScalingPolicies": _describe_policies,
    "ListTagsForResource": _list_tags,
    "TagResource": _tag,
    "UntagResource": _untag,
}
