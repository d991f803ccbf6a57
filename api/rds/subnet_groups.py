"""Subnet groups. They are only stored, because Sixfold has no VPCs."""

import re
from typing import Final

from api.arns import name_in
from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.rds.descriptions import subnet_group_fields, zones_of
from api.rds.inventory import Inventory, read_inventory
from api.rds.protocol.listing import paged
from api.rds.tags import tags_in
from api.records import ApiRecord, Fields, pick, put_records

_KIND: Final = "subgrp"
_EXISTS: Final = "DBSubnetGroupAlreadyExists"
_DEFAULT: Final = "default"


def subnet_group(inventory: Inventory, identifier: str) -> ApiRecord:
    """Return a subnet group's record. Raises ApiError if it does not exist."""
    name = _DEFAULT if name_in(identifier) == _DEFAULT else inventory.find(_KIND, identifier)
    if not name:
        raise ApiError("DBSubnetGroupNotFoundFault", f"DBSubnetGroup {name_in(identifier)} not found.")
    return inventory.record(_KIND, name)


async def create_db_subnet_group(control: ControlClient, given: Fields) -> Fields:
    name = given["DBSubnetGroupName"].lower()
    if not re.fullmatch(r"[a-z0-9_. -]{1,255}", name):
        raise invalid(
            "DBSubnetGroupName has up to 255 letters, digits, spaces, dots, hyphens and underscores"
        )
    if name == _DEFAULT:
        raise ApiError(_EXISTS, f"a subnet group named {name} already exists")
    record = (await read_inventory(control)).new_record(_KIND, name, _EXISTS)
    return await _save(control, record.with_fields({"TagList": tags_in(given)}), given)


async def modify_db_subnet_group(control: ControlClient, given: Fields) -> Fields:
    return await _save(control, _own(await read_inventory(control), given), given)


async def _save(control: ControlClient, record: ApiRecord, given: Fields) -> Fields:
    zones = zones_of(record.region)
    subnets = [
        {
            "SubnetIdentifier": id,
            "SubnetStatus": "Active",
            "SubnetAvailabilityZone": {"Name": zones[at % len(zones)]},
        }
        for at, id in enumerate(given["SubnetIds"])
    ]
    record = record.with_fields({"Subnets": subnets} | pick(given, "DBSubnetGroupDescription"))
    await put_records(control, record.saved())
    return {"DBSubnetGroup": subnet_group_fields(record)}


async def describe_db_subnet_groups(control: ControlClient, given: Fields) -> Fields:
    inventory, name = await read_inventory(control), given.get("DBSubnetGroupName")
    names = [subnet_group(inventory, name).name] if name else [_DEFAULT, *inventory.listed(_KIND).values()]
    found = (subnet_group_fields(inventory.record(_KIND, each)) for each in names)
    return paged(given, "DBSubnetGroups", found, "DBSubnetGroupName")


async def delete_db_subnet_group(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    group = _own(inventory, given)
    for each in inventory.records_of("cluster").values():
        if each.fields.get("DBSubnetGroup") == group.name:
            raise ApiError(
                "InvalidDBSubnetGroupStateFault",
                f"the cluster {each.identifier} still uses {group.identifier}",
            )
    await put_records(control, group.removed())
    return {}


def _own(inventory: Inventory, given: Fields) -> ApiRecord:
    """Return a user-created group, and reject the default group."""
    if (group := subnet_group(inventory, given["DBSubnetGroupName"])).name == _DEFAULT:
        raise invalid("the default subnet group cannot be modified: create your own")
    return group
