"""Renames clusters and instances. The control plane restarts the cluster, and moves the API records with it."""

from api.arns import arn, name_among, new_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid_cluster_state
from api.rds.cluster.master_secret import for_renamed_cluster, secret_of
from api.rds.descriptions import instance_fields
from api.rds.inventory import Inventory, read_inventory
from api.records import HOME_REGION, ApiRecord, Fields, get_records
from cluster.instance_names import check_not_reserved
from cluster.scheduling.schedules import SCHEDULE_PREFIX
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest
from volume.ids import MAIN_VOLUME


def new_cluster_name(inventory: Inventory, cluster: pb.Cluster, given: Fields) -> str:
    """Return the name that the cluster has after a ModifyDBCluster request."""
    if (identifier := given.get("NewDBClusterIdentifier", cluster.name)).lower() == cluster.name.lower():
        return cluster.name
    inventory.check_free(name := new_name(identifier))
    if cluster.name == MAIN_VOLUME or inventory.record("branch", cluster.name).version:
        raise invalid_cluster_state(
            "main and branches cannot be renamed: clone the cluster under the new name"
        )
    return name


def new_instance_name(inventory: Inventory, instance: pb.Instance, given: Fields) -> str:
    """Return the name that the instance has after a ModifyDBInstance request."""
    if (identifier := given.get("NewDBInstanceIdentifier", instance.name)).lower() == instance.name.lower():
        return instance.name
    if name_among(inventory.instances, name := new_name(identifier)) in inventory.instances:
        raise ApiError("DBInstanceAlreadyExists", f"an instance named {name} already exists")
    check_not_reserved(name)
    return name


async def rename_cluster(control: ControlClient, old: str, new: str) -> None:
    inventory = await read_inventory(control)
    records = _moved(inventory.record("cluster", old), ApiRecord(arn("cluster", new), cluster=new))
    for kind in (SCHEDULE_PREFIX, "backtrack:"):  # their keys continue with CLUSTER:
        for key, each in (await get_records(control, f"{kind}{old}:")).items():
            records += _moved(each, ApiRecord(kind + new + key.removeprefix(kind + old), cluster=new))
    old_arn = inventory.arn("cluster", old)
    new_arn = old_arn.removesuffix(old) + new
    if secret := await secret_of(control, inventory.record("cluster", old)):
        records.append(for_renamed_cluster(secret, new, new_arn).saved())
    for each in inventory.records_of("branch").values():
        if each.fields.get("Root") == old:
            source = each.fields["SourceArn"]
            source = new_arn if source == old_arn else source
            records.append(each.with_fields({"Root": new, "SourceArn": source}).saved())
    try:
        await control.change(pb.ChangeClusterRequest(name=old, new_name=new, record=records))
    except InvalidRequest as error:
        raise invalid_cluster_state(str(error)) from error


async def rename_instance(control: ControlClient, old: str, new: str) -> None:
    inventory = await read_inventory(control)
    cluster, instance = inventory.instance(old)
    same_id = {"DbiResourceId": instance_fields(inventory, cluster, instance)["DbiResourceId"]}
    record = inventory.record("db", old).with_fields(same_id)
    records = _moved(record, ApiRecord(arn("db", new), cluster=cluster.name, instance=new))
    try:
        await control.change(pb.ChangeInstanceRequest(name=old, new_name=new, record=records))
    except InvalidRequest as error:
        raise ApiError("InvalidDBInstanceState", str(error)) from error


def _moved(old: ApiRecord, new: ApiRecord) -> list[pb.Record]:
    return [old.removed(), new.with_fields(old.fields | {HOME_REGION: old.region}).saved()]
