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
_DEFAULT: Final = "default"


def subnet_group(inventory: Inventory, identifier: str) -> Fields:
    """Describe a subnet group. Raises ApiError if it does not exist."""
    name = name_in(identifier)
    if name != _DEFAULT and not inventory.record(_KIND, name).version:
        raise ApiError("DBSubnetGroupNotFoundFault", f"DBSubnetGroup {name} not found.")
    return subnet_group_fields(name, inventory.record(_KIND, name))


async def create_db_subnet_group(control: ControlClient, given: Fields) -> Fields:
    name = given["DBSubnetGroupName"].lower()
    if not re.fullmatch(r"[a-z0-9_. -]{1,255}", name):
        raise invalid(
            "DBSubnetGroupName has up to 255 letters, digits, spaces, dots, hyphens and underscores"
        )
    record = (await read_inventory(control)).record(_KIND, name)
    if record.version or name == _DEFAULT:
        raise ApiError("DBSubnetGroupAlreadyExists", f"a subnet group named {name} already exists")
    return await _save(control, name, record.with_fields({"TagList": tags_in(given)}), given)


async def modify_db_subnet_group(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    name = _own(inventory, given)
    return await _save(control, name, inventory.record(_KIND, name), given)


async def _save(control: ControlClient, name: str, record: ApiRecord, given: Fields) -> Fields:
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
    return {"DBSubnetGroup": subnet_group_fields(name, record)}


async def describe_db_subnet_groups(control: ControlClient, given: Fields) -> Fields:
    inventory, name = await read_inventory(control), given.get("DBSubnetGroupName")
    names = [name] if name else [_DEFAULT, *inventory.records_of(_KIND)]
    found = (subnet_group(inventory, each) for each in names)
    return paged(given, "DBSubnetGroups", found, "DBSubnetGroupName")


async def delete_db_subnet_group(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    name = _own(inventory, given)
    for cluster, record in inventory.records_of("cluster").items():
        if record.fields.get("DBSubnetGroup") == name:
            raise ApiError("InvalidDBSubnetGroupStateFault", f"the cluster {cluster} still uses {name}")
    await put_records(control, inventory.record(_KIND, name).removed())
    return {}


def _own(inventory: Inventory, given: Fields) -> str:
    """Return the name of a user-created group, and reject the default group."""
    name: str = subnet_group(inventory, given["DBSubnetGroupName"])["DBSubnetGroupName"]
    if name == _DEFAULT:
        raise invalid("the default subnet group cannot be modified: create your own")
    return name
