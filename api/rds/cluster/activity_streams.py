"""Database activity streams. Sixfold sends nothing to Kinesis, so it stores one only if the cluster's tag allows that."""

from typing import Final

from api.arns import kind_and_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_combination
from api.rds.descriptions import resource_id
from api.rds.inventory import read_inventory
from api.records import ApiRecord, Fields, pick, put_records
from api.unenforced import Unenforced

_STATUS: Final = "ActivityStreamStatus"
_FIELDS: Final = ("KmsKeyId", "Mode", "KinesisStreamName", "Status")
"""A cluster's description has these fields with the prefix ActivityStream."""


async def start_activity_stream(control: ControlClient, given: Fields) -> Fields:
    record, number = await _cluster_of(control, given)
    if given["Mode"] not in ("sync", "async"):
        raise invalid("Mode must be sync or async")
    if given.get("EngineNativeAuditFieldsIncluded"):
        raise invalid_combination("EngineNativeAuditFieldsIncluded is not for Aurora")
    if record.fields.get(_STATUS) == "started":
        raise invalid_combination("Activity Streams feature expected to be stopped, but is started")
    Unenforced(record.fields).refuse("ActivityStream", "nothing is audited. Use the engine's statement log")
    name = f"aws-rds-das-{resource_id('cluster', number)}"
    stream = pick(given, "KmsKeyId", "Mode") | {"KinesisStreamName": name, "Status": "started"}
    await _save(control, record, stream)
    return stream | {"ApplyImmediately": True}


async def stop_activity_stream(control: ControlClient, given: Fields) -> Fields:
    record, _ = await _cluster_of(control, given)
    if record.fields.get(_STATUS) != "started":  # Terraform looks for these words
        raise invalid_combination("Activity Streams feature expected to be started, but is stopped")
    await _save(control, record, {"Status": "stopped"})
    return {name: record.fields[f"ActivityStream{name}"] for name in _FIELDS} | {"Status": "stopped"}


async def _cluster_of(control: ControlClient, given: Fields) -> tuple[ApiRecord, int]:
    """Return the cluster's record and number."""
    kind, _ = kind_and_name(given["ResourceArn"])
    if kind != "cluster":
        raise ApiError("ResourceNotFoundFault", "an activity stream belongs to a cluster: give its ARN")
    inventory = await read_inventory(control)
    cluster = inventory.cluster(given["ResourceArn"])
    return inventory.record(kind, cluster.name), cluster.number


async def _save(control: ControlClient, record: ApiRecord, stream: Fields) -> None:
    fields = {f"ActivityStream{name}": stream.get(name) for name in _FIELDS}
    await put_records(control, record.with_fields(fields).saved())
