"""Enables and disables the Data API for a cluster."""

from api.arns import arn, kind_and_name
from api.control_client import ControlClient
from api.errors import ApiError
from api.rds.inventory import read_inventory
from api.records import Fields, put_records


async def enable_http_endpoint(control: ControlClient, given: Fields) -> Fields:
    return await _switch(control, given["ResourceArn"], True)


async def disable_http_endpoint(control: ControlClient, given: Fields) -> Fields:
    return await _switch(control, given["ResourceArn"], False)


async def _switch(control: ControlClient, resource: str, enabled: bool) -> Fields:
    kind, name = kind_and_name(resource)
    inventory = await read_inventory(control)
    if kind != "cluster" or name not in inventory.clusters:
        raise ApiError("ResourceNotFoundFault", f"No cluster has the ARN {resource}.")
    change = {"HttpEndpointEnabled": enabled}
    await put_records(control, inventory.record("cluster", name).with_fields(change).saved())
    return {"ResourceArn": arn("cluster", name)} | change
