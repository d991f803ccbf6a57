"""Snapshots of clusters. A snapshot is a fork of the volume, so no data is copied."""

from typing import Final

from api.arns import new_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid
from api.rds.descriptions import VPC_ID, cluster_fields, license_of, with_encryption
from api.rds.engine.engines import ENGINES
from api.rds.engine.versions import version_of
from api.rds.guards import check_keys
from api.rds.inventory import Inventory, create, is_automated, read_inventory
from api.rds.protocol.listing import filtered, matches, paged
from api.rds.tags import tags_in
from api.records import ApiRecord, Fields, pick, put_records
from api.unenforced import Unenforced
from cluster.engines.aurora_versions import RUNS_AS
from proto import clusters_pb2 as pb
from proto.control_pb2 import DeleteClusterRequest
from volume.errors import VolumeError

_KIND: Final = "cluster-snapshot"
_EXISTS: Final = "DBClusterSnapshotAlreadyExistsFault"
_OF_THE_CLUSTER: Final = (
    "DBClusterIdentifier",
    "DbClusterResourceId",
    "ClusterCreateTime",
    "AvailabilityZones",
    "Port",
    "EngineMode",
    "EngineVersion",
    "MasterUsername",
    "DatabaseName",
    "IAMDatabaseAuthenticationEnabled",
    "StorageEncrypted",
    "KmsKeyId",
    "StorageType",
    "AllocatedStorage",
    "BackupRetentionPeriod",
    "PreferredBackupWindow",
    RUNS_AS,
)
"""The cluster's fields that a snapshot stores, because it may outlive the cluster."""

_TYPES: Final = ("manual", "automated", "shared", "public", "awsbackup")
_FILTERS: Final = {
    "db-cluster-id": "DBClusterIdentifier",
    "db-cluster-snapshot-id": "DBClusterSnapshotIdentifier",
    "snapshot-type": "SnapshotType",
    "engine": "Engine",
}


async def create_db_cluster_snapshot(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    cluster = inventory.cluster(given["DBClusterIdentifier"])
    record = inventory.new_record(_KIND, new_name(given["DBClusterSnapshotIdentifier"]), _EXISTS)
    await _make(control, record, cluster, _fields_from_cluster(inventory, cluster, tags_in(given)))
    return await _answer(control, record)


async def make_final_snapshot(
    control: ControlClient, inventory: Inventory, cluster: pb.Cluster, identifier: str
) -> None:
    """Create the final snapshot. One left by an interrupted deletion is recreated, because the cluster may
    have changed since.

    The cluster stops first, so that the snapshot has every acknowledged commit.
    """
    name = inventory.find(_KIND, identifier := new_name(identifier))
    if inventory.record(_KIND, name).fields.get("FinalOf") == cluster.number:
        await control.change(DeleteClusterRequest(name=name))
        inventory = await read_inventory(control)
    record = inventory.new_record(_KIND, identifier, _EXISTS)
    fields = _fields_from_cluster(inventory, cluster, []) | {"FinalOf": cluster.number}
    if stops := bool(cluster.instance) and not cluster.stopped:
        await control.change(pb.ChangeClusterRequest(name=cluster.name, stopped=True))
    try:
        await _make(control, record, cluster, fields)
    except (ApiError, VolumeError):
        if stops:
            await control.change(pb.ChangeClusterRequest(name=cluster.name, stopped=False))
        raise


async def copy_db_cluster_snapshot(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    source = inventory.snapshot(given["SourceDBClusterSnapshotIdentifier"])
    record = inventory.new_record(_KIND, new_name(given["TargetDBClusterSnapshotIdentifier"]), _EXISTS)
    old = _fields(inventory, source)
    check_keys(given, {}, Unenforced(given), is_encrypted=source.encrypted)
    fields = pick(old, *_OF_THE_CLUSTER) | {
        "SourceDBClusterSnapshotArn": inventory.arn(_KIND, source.name),
        "TagList": tags_in(given) or (old["TagList"] if given.get("CopyTags") else []),
    }
    await _make(control, record, source, fields | pick(given, "KmsKeyId"))
    return await _answer(control, record)


async def describe_db_cluster_snapshots(control: ControlClient, given: Fields) -> Fields:
    inventory, name = await read_inventory(control), given.get("DBClusterSnapshotIdentifier")
    if given.get("SnapshotType", "manual") not in _TYPES:
        raise invalid(f"SnapshotType must be one of: {', '.join(_TYPES)}")
    names = [inventory.snapshot(name).name] if name else inventory.listed(_KIND).values()
    found = [_fields(inventory, inventory.snapshots[each]) for each in names]
    for key in ("DBClusterIdentifier", "SnapshotType", "DbClusterResourceId"):
        if given.get(key):
            found = [each for each in found if matches(each, key, given[key])]
    return paged(given, "DBClusterSnapshots", filtered(given, found, _FILTERS), "DBClusterSnapshotIdentifier")


async def delete_db_cluster_snapshot(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    snapshot = inventory.snapshot(given["DBClusterSnapshotIdentifier"])
    if is_automated(snapshot):
        raise ApiError(
            "InvalidDBClusterSnapshotStateFault",
            "only manual snapshots can be deleted: an automated one expires after BackupRetentionPeriod",
        )
    await control.change(DeleteClusterRequest(name=snapshot.name))
    return {"DBClusterSnapshot": _fields(inventory, snapshot) | {"Status": "deleted"}}


async def describe_db_cluster_snapshot_attributes(control: ControlClient, given: Fields) -> Fields:
    inventory = await read_inventory(control)
    snapshot = inventory.snapshot(given["DBClusterSnapshotIdentifier"])
    return _attributes(inventory, inventory.record(_KIND, snapshot.name))


async def modify_db_cluster_snapshot_attribute(control: ControlClient, given: Fields) -> Fields:
    """Only store the list of accounts, because there are no other accounts."""
    inventory = await read_inventory(control)
    record = inventory.record(_KIND, inventory.snapshot(given["DBClusterSnapshotIdentifier"]).name)
    if given["AttributeName"] != "restore":
        raise invalid("the only attribute of a snapshot is 'restore'")
    accounts = {*record.fields.get("SharedWith", []), *given.get("ValuesToAdd", [])}
    record = record.with_fields({"SharedWith": sorted(accounts - set(given.get("ValuesToRemove", [])))})
    await put_records(control, record.saved())
    return _attributes(inventory, record)


def _fields_from_cluster(inventory: Inventory, cluster: pb.Cluster, tags: list[Fields]) -> Fields:
    found = cluster_fields(inventory, cluster)
    inherited = found.get("TagList", []) if found.get("CopyTagsToSnapshot") else []
    stored = {key: found[key] for key in _OF_THE_CLUSTER if found.get(key) is not None}
    return stored | {"TagList": tags or inherited}


async def _make(control: ControlClient, record: ApiRecord, source: pb.Cluster, fields: Fields) -> None:
    if not source.ready:
        code = "InvalidDBClusterSnapshotStateFault" if source.is_snapshot else "InvalidDBClusterStateFault"
        raise ApiError(code, f"{source.name} is still being created; try again")
    saved = record.with_fields(fields).saved()
    await create(control, pb.MakeSnapshotRequest(name=record.name, source=source.name, record=[saved]))


async def _answer(control: ControlClient, record: ApiRecord) -> Fields:
    inventory = await read_inventory(control)
    return {"DBClusterSnapshot": _fields(inventory, inventory.snapshot(record.arn))}


def snapshot_record(inventory: Inventory, snapshot: pb.Cluster) -> ApiRecord:
    """Return the snapshot's record. An automated one, or one of the command line, has its cluster's fields."""
    record, source = inventory.record(_KIND, snapshot.name), inventory.clusters.get(snapshot.source)
    if source is None or "DBClusterIdentifier" in record.fields:
        return record
    return record.with_fields(_fields_from_cluster(inventory, source, []) | {"TagList": []} | record.fields)


def _fields(inventory: Inventory, snapshot: pb.Cluster) -> Fields:
    usual = {
        "DBClusterIdentifier": snapshot.source,
        "LicenseModel": license_of(snapshot.engine),
        "TagList": [],
        "VpcId": VPC_ID,
    }
    record = snapshot_record(inventory, snapshot).fields
    real = {
        "DBClusterSnapshotIdentifier": inventory.identifier(snapshot.name),
        "DBClusterSnapshotArn": inventory.arn(_KIND, snapshot.name),
        "SnapshotCreateTime": snapshot.created_s or None,
        "SnapshotType": "automated" if is_automated(snapshot) else "manual",
        "Engine": ENGINES[snapshot.engine],
        "EngineVersion": version_of(snapshot, usual | record),
        "Status": "available" if snapshot.ready else "creating",
        "PercentProgress": 100 if snapshot.ready else 0,
    }
    return with_encryption(usual | record | real, snapshot)


def _attributes(inventory: Inventory, record: ApiRecord) -> Fields:
    restore = {"AttributeName": "restore", "AttributeValues": record.fields.get("SharedWith", [])}
    return {
        "DBClusterSnapshotAttributesResult": {
            "DBClusterSnapshotIdentifier": inventory.identifier(record.cluster),
            "DBClusterSnapshotAttributes": [restore],
        }
    }
