"""The tags of any resource, stored in the field TagList of its API record."""

from typing import Final

from api.arns import kind_and_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.rds.inventory import read_inventory
from api.records import ApiRecord, Fields, put_records
from proto.clusters_pb2 import ChangeClusterRequest

ISOLATED: Final = "sixfold:isolated"
"""The tag that sets a cluster's isolation, for which the API has no field."""

TAGS_MAX: Final = 50
_KEY_LENGTH_MAX: Final = 128
_VALUE_LENGTH_MAX: Final = 256
_NOT_FOUND: Final = {
    "branch": "BranchNotFound",
    "cluster-pg": "DBParameterGroupNotFound",
    "db-proxy": "DBProxyNotFoundFault",
    "db-proxy-endpoint": "DBProxyEndpointNotFoundFault",
    "pg": "DBParameterGroupNotFound",
    "target-group": "DBProxyTargetGroupNotFoundFault",
    "subgrp": "DBSubnetGroupNotFoundFault",
}


def with_tags(before: list[Fields], added: list[Fields]) -> list[Fields]:
    """Merge the tags, overwriting existing keys. Raises ApiError."""
    tags = {each.get("Key", ""): each.get("Value", "") for each in (*before, *added)}
    if len(tags) > TAGS_MAX:
        raise invalid(f"a resource has at most {TAGS_MAX} tags")
    if not all(
        0 < len(key) <= _KEY_LENGTH_MAX and len(value) <= _VALUE_LENGTH_MAX for key, value in tags.items()
    ):
        raise invalid(
            f"a tag's key has 1 to {_KEY_LENGTH_MAX} characters, and its value at most {_VALUE_LENGTH_MAX}"
        )
    return [{"Key": key, "Value": value} for key, value in tags.items()]


def tags_in(given: Fields) -> list[Fields]:
    """Return the validated tags of a request that creates a resource."""
    return with_tags([], given.get("Tags", []))


def isolation_in(given: Fields) -> bool | None:
    """Return the isolation that a request's tags ask for, if any. Raises ApiError."""
    value = next((each["Value"] for each in tags_in(given) if each["Key"] == ISOLATED), None)
    if value not in (None, "true", "false"):
        raise invalid(f"the tag {ISOLATED} must be true or false")
    return None if value is None else value == "true"


async def list_tags_for_resource(control: ControlClient, given: Fields) -> Fields:
    return {"TagList": (await _record(control, given)).fields.get("TagList", [])}


async def add_tags_to_resource(control: ControlClient, given: Fields) -> Fields:
    record = await _record(control, given)
    tags = with_tags(record.fields.get("TagList", []), given["Tags"])
    if kind_and_name(given["ResourceName"])[0] == "cluster" and (isolated := isolation_in(given)) is not None:
        saved = record.with_fields({"TagList": tags}).saved()
        await control.change(ChangeClusterRequest(name=record.name, isolated=isolated, record=[saved]))
    else:
        await _save(control, record, tags)
    return {}


async def remove_tags_from_resource(control: ControlClient, given: Fields) -> Fields:
    record = await _record(control, given)
    left = [each for each in record.fields.get("TagList", []) if each["Key"] not in given["TagKeys"]]
    await _save(control, record, left)
    return {}


async def _save(control: ControlClient, record: ApiRecord, tags: list[Fields]) -> None:
    if not record.version and not record.cluster:
        raise invalid("a default group cannot have tags")
    await put_records(control, record.with_fields({"TagList": tags}).saved())


async def _record(control: ControlClient, given: Fields) -> ApiRecord:
    """Return the resource's record. Resources from the command line have no stored one yet, and default
    groups never do.
    """
    kind, name = kind_and_name(resource := given["ResourceName"])
    inventory = await read_inventory(control)
    if kind == "db":
        return inventory.record(kind, inventory.instance(resource)[1].name)
    if kind in (finders := {"cluster": inventory.cluster, "cluster-snapshot": inventory.snapshot}):
        return inventory.record(kind, finders[kind](resource).name)
    is_default = kind in _NOT_FOUND and name.partition(".")[0] == "default"
    if not ((found := inventory.find(kind, resource)) or is_default):
        raise ApiError(_NOT_FOUND.get(kind, "InvalidParameterValue"), f"{resource} not found.")
    return inventory.record(kind, found or name)
