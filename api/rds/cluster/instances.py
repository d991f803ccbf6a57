"""Creates, describes, changes, reboots and deletes the instances of clusters."""

import re
import time
from typing import Final

from api.arns import name_in, new_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid, invalid_cluster_state, invalid_combination
from api.rds.cluster.renaming import new_instance_record, rename_instance, renamed_instance
from api.rds.descriptions import ZONES, cluster_fields, instance_answer, instance_fields
from api.rds.engine.engines import ENGINES, engine_named
from api.rds.engine.parameter_groups import INSTANCE_GROUPS, attach
from api.rds.engine.versions import check_runs
from api.rds.guards import check_keys
from api.rds.inventory import Inventory, create, read_inventory
from api.rds.protocol.listing import filtered, paged
from api.rds.protocol.model import fields_to_store
from api.rds.tags import tags_in
from api.records import ApiRecord, Fields
from api.retries import may_retry
from api.unenforced import Unenforced
from launcher.local_instances import INSTANCES_MAX
from proto import clusters_pb2 as pb
from volume.errors import InvalidRequest
from volume.limits import TIER_MAX

_FILTERS: Final = {
    "db-cluster-id": "DBClusterIdentifier",
    "db-instance-id": "DBInstanceIdentifier",
    "dbi-resource-id": "DbiResourceId",
    "domain": "Domain",
    "engine": "Engine",
}
_OF_THE_CLUSTER: Final = (
    "BackupRetentionPeriod",
    "DBName",
    "DBPortNumber",
    "DeletionProtection",
    "EnableIAMDatabaseAuthentication",
    "ManageMasterUserPassword",
    "MasterUsername",
    "MasterUserPassword",
    "Port",
    "MasterUserSecretKmsKeyId",
    "RotateMasterUserPassword",
)


async def create_db_instance(control: ControlClient, given: Fields) -> Fields:
    """Create an instance. The first instance of a cluster becomes its writer."""
    inventory, name = await read_inventory(control), new_name(given["DBInstanceIdentifier"])
    if not given.get("DBClusterIdentifier"):
        raise invalid(
            "every instance belongs to a cluster: call CreateDBCluster, then give DBClusterIdentifier"
        )
    cluster = inventory.cluster(given["DBClusterIdentifier"])
    record = new_instance_record(inventory, cluster, name)
    if engine_named(given["Engine"]) != cluster.engine:
        raise invalid_combination(f"{cluster.name} has the engine {ENGINES[cluster.engine]}")
    if cluster.stopped or not cluster.ready:
        raise invalid_cluster_state(f"{cluster.name} is not currently in the available state")
    if len(cluster.instance) >= INSTANCES_MAX:
        raise ApiError("InstanceQuotaExceeded", f"a cluster can have at most {INSTANCES_MAX} instances")
    _check_with_cluster(inventory, cluster, {}, given)
    record = _changed(inventory, record, given).with_fields(
        {"InstanceCreateTime": time.time(), "TagList": tags_in(given)}
    )
    request = pb.MakeInstanceRequest(
        cluster=cluster.name,
        name=record.name,
        az=_zone(given.get("AvailabilityZone", "")),
        tier=given.get("PromotionTier"),
        record=[record.saved()],
    )
    if group := given.get("DBParameterGroupName"):
        parameters = INSTANCE_GROUPS.for_engine(inventory, group, cluster.engine)
        request.settings.update(attach(control, parameters, cluster, request))
    await create(control, request)
    return await instance_answer(control, record.name)


def _check_with_cluster(inventory: Inventory, cluster: pb.Cluster, before: Fields, given: Fields) -> None:
    described = cluster_fields(inventory, cluster)
    _check_shared(described, given)
    accepted = Unenforced(given, before, described)
    check_keys(given, described | before, accepted, is_encrypted=cluster.encrypted)
    check_runs(cluster, described["EngineVersion"], given.get("EngineVersion", ""), accepted)


def _check_shared(cluster: Fields, given: Fields) -> None:
    """Reject a value that differs from the one that the instance has from its cluster."""
    groups = sorted(each["VpcSecurityGroupId"] for each in cluster["VpcSecurityGroups"])
    shared = {
        "DBSubnetGroupName": cluster["DBSubnetGroup"],
        "MultiAZ": False,
        "StorageType": cluster.get("StorageType") or "aurora",
        "VpcSecurityGroupIds": groups,
        **{name: cluster.get(name) for name in ("KmsKeyId", "PreferredBackupWindow", "StorageEncrypted")},
    }
    given = given | {
        "DBSubnetGroupName": name_in(given.get("DBSubnetGroupName", "")),
        "VpcSecurityGroupIds": sorted(given.get("VpcSecurityGroupIds", [])),
    }
    for name, value in shared.items():
        if given.get(name) and given[name] != value:
            raise invalid_combination(f"{name} belongs to the cluster, which has another value: omit it")


def _zone(name: str) -> str:
    """Map an AWS availability zone to one of Sixfold's, such as us-west-2b to az2."""
    found = re.fullmatch(r"[a-z-]+-\d([a-z])", name)
    return ZONES[(ord(found[1]) - ord("a")) % len(ZONES)] if found else name


def _changed(inventory: Inventory, record: ApiRecord, given: Fields) -> ApiRecord:
    """Validate the request's parameters, and return the instance's record with them applied."""
    for name in _OF_THE_CLUSTER:
        if given.get(name):
            raise invalid_combination(f"{name} belongs to the cluster: use ModifyDBCluster")
    if not 0 <= given.get("PromotionTier", 0) <= TIER_MAX:
        raise invalid(f"PromotionTier must be from 0 to {TIER_MAX}")
    if not given.get("DBInstanceClass", "db.").startswith("db."):
        raise invalid("DBInstanceClass is a name such as db.r6g.large or db.serverless")
    fields = fields_to_store(given, "DBInstance", record.fields)
    if group := given.get("DBParameterGroupName"):
        fields["DBParameterGroupName"] = INSTANCE_GROUPS.stored_name(inventory, group)
    return record.with_fields(fields)


async def describe_db_instances(control: ControlClient, given: Fields) -> Fields:
    inventory, name = await read_inventory(control), given.get("DBInstanceIdentifier")
    names = [inventory.instance(name)[1].name] if name else inventory.listed("db").values()
    found = filtered(
        given, (instance_fields(inventory, *inventory.instances[each]) for each in names), _FILTERS
    )
    return paged(given, "DBInstances", found, "DBInstanceIdentifier")


async def modify_db_instance(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    cluster, instance = inventory.instance(given["DBInstanceIdentifier"])
    renamed = renamed_instance(inventory, cluster, instance, given)
    _check_with_cluster(inventory, cluster, inventory.record("db", instance.name).fields, given)
    record = _changed(inventory, inventory.record("db", instance.name), given)
    request = pb.ChangeInstanceRequest(
        name=instance.name, tier=given.get("PromotionTier"), record=[record.saved()]
    )
    if group := given.get("DBParameterGroupName"):
        request.settings.SetInParent()
        parameters = INSTANCE_GROUPS.for_engine(inventory, group, cluster.engine)
        request.settings.all.update(attach(control, parameters, cluster, request))
    await control.change(request)
    if renamed:
        await rename_instance(control, instance.name, renamed)
    return await instance_answer(control, renamed.name if renamed else instance.name)


async def reboot_db_instance(control: ControlClient, given: Fields) -> Fields:
    cluster, instance = (await read_inventory(control)).instance(given["DBInstanceIdentifier"])
    if given.get("ForceFailover"):
        raise invalid_combination("ForceFailover is not for Aurora: use FailoverDBCluster")
    if cluster.stopped:
        raise ApiError("InvalidDBInstanceState", f"{cluster.name} is stopped: use StartDBCluster")
    await control.change(pb.ChangeInstanceRequest(name=instance.name, restart=True))
    return await instance_answer(control, instance.name)


async def delete_db_instance(control: ControlClient, given: Fields) -> Fields:
    """Delete an instance.

    If it is the writer, another instance takes over first. The cluster keeps the data.
    """
    inventory = await read_inventory(control)
    cluster, instance = inventory.instance(given["DBInstanceIdentifier"])
    if given.get("FinalDBSnapshotIdentifier"):
        raise invalid_combination("a final snapshot belongs to DeleteDBCluster")
    try:
        await control.change(pb.DropInstanceRequest(name=instance.name))
    except InvalidRequest:
        # Concurrent requests may have deleted this instance, or the others.
        cluster, _ = (await read_inventory(control)).instance(given["DBInstanceIdentifier"])
        if cluster.has_regions and not cluster.is_secondary and len(cluster.instance) == 1:
            raise _needed_by_secondaries(control, cluster) from None
        raise
    return {"DBInstance": instance_fields(inventory, cluster, instance) | {"DBInstanceStatus": "deleting"}}


def _needed_by_secondaries(control: ControlClient, cluster: pb.Cluster) -> ApiError:
    advice = "Remove the secondary clusters first, or switch over to one of them"
    if may_retry((control.folder, cluster.number)):
        advice = "Delete the replica cluster before deleting it, or switch over"
    return invalid_cluster_state(
        f"This is the last instance of {cluster.name}, which is the primary of a global cluster. {advice}."
    )
