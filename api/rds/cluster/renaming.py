"""Renames clusters and instances. The control plane restarts the cluster, and moves the API records with it."""

from dataclasses import replace

from api.arns import new_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid_cluster_state
from api.rds.cluster.master_secret import for_renamed_cluster, secret_of
from api.rds.descriptions import instance_fields
from api.rds.inventory import CLUSTER_EXISTS, Inventory, read_inventory
from api.records import ApiRecord, Fields, get_records
from cluster.instance_names import check_not_reserved
from cluster.regional_names import HOME_REGION
from cluster.scheduling.schedules import SCHEDULE_PREFIX
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


def renamed_cluster(inventory: Inventory, cluster: pb.Cluster, given: Fields) -> ApiRecord | None:
    """Return the record for the cluster's new name, if a ModifyDBCluster request gives it one."""
    old = inventory.record("cluster", cluster.name)
    if (identifier := given.get("NewDBClusterIdentifier", old.identifier)).lower() == old.identifier.lower():
        return None
    record = inventory.new_record("cluster", new_name(identifier), CLUSTER_EXISTS, like=old)
    if cluster.name == MAIN_VOLUME or inventory.record("branch", cluster.name).version:
        raise invalid_cluster_state(
            "main and branches cannot be renamed: clone the cluster under the new name"
        )
    return record


def renamed_instance(
    inventory: Inventory, cluster: pb.Cluster, instance: pb.Instance, given: Fields
) -> ApiRecord | None:
    """Return the record for the instance's new name, if a ModifyDBInstance request gives it one."""
    old = inventory.identifier(instance.name, "db")
    if (identifier := given.get("NewDBInstanceIdentifier", old)).lower() == old.lower():
        return None
    return new_instance_record(inventory, cluster, new_name(identifier))


def new_instance_record(inventory: Inventory, cluster: pb.Cluster, identifier: str) -> ApiRecord:
    owner = inventory.record("cluster", cluster.name)
    record = inventory.new_record("db", identifier, "DBInstanceAlreadyExists", like=owner)
    check_not_reserved(record.name)
    return replace(record, cluster=cluster.name)


async def rename_cluster(control: ControlClient, old: str, renamed: ApiRecord) -> None:
    inventory, new = await read_inventory(control), renamed.name
    record = inventory.record("cluster", old)
    records = _moved(record, renamed)
    for kind in (SCHEDULE_PREFIX, "backtrack:"):  # their keys continue with CLUSTER:
        for key, each in (await get_records(control, f"{kind}{old}:")).items():
            records += _moved(each, ApiRecord(kind + new + key.removeprefix(kind + old), cluster=new))
    old_arn = record.arn
    new_arn = old_arn.removesuffix(record.identifier) + renamed.identifier
    if secret := await secret_of(control, record):
        records.append(for_renamed_cluster(secret, new, new_arn).saved())
    for each in inventory.records_of("branch").values():
        if each.fields.get("Root") == record.identifier and record.is_in(each.region):
            source = each.fields["SourceArn"]
            source = new_arn if source == old_arn else source
            records.append(each.with_fields({"Root": renamed.identifier, "SourceArn": source}).saved())
    try:
        await control.change(pb.ChangeClusterRequest(name=old, new_name=new, record=records))
    except InvalidRequest as error:
        raise invalid_cluster_state(str(error)) from error


async def rename_instance(control: ControlClient, old: str, renamed: ApiRecord) -> None:
    inventory, new = await read_inventory(control), renamed.name
    cluster, instance = inventory.instances[old]
    same_id = {"DbiResourceId": instance_fields(inventory, cluster, instance)["DbiResourceId"]}
    record = inventory.record("db", old).with_fields(same_id)
    records = _moved(record, renamed)
    try:
        await control.change(pb.ChangeInstanceRequest(name=old, new_name=new, record=records))
    except InvalidRequest as error:
        raise ApiError("InvalidDBInstanceState", str(error)) from error


def _moved(old: ApiRecord, new: ApiRecord) -> list[pb.Record]:
    return [old.removed(), new.with_fields(old.fields | new.fields | {HOME_REGION: old.region}).saved()]
