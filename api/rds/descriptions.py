"""The RDS descriptions of clusters and instances: defaults, overridden by the API record, overridden by
observed state.

The record keeps every request parameter for which the response has a field, so Terraform finds no drift.
Statuses are computed, never stored.
"""

import hashlib
import math
import time
from base64 import b32encode
from typing import Final

from api.control_client import ControlClient
from api.errors import ApiError
from api.rds.engine.engines import ENGINES, family_of
from api.rds.engine.upgrades import is_upgrading
from api.rds.engine.versions import running_series, version_of
from api.rds.inventory import Inventory, read_inventory
from api.rds.restore.times import earliest_restorable_s
from api.rds.serverless import SCALING, scaling_of
from api.records import ApiRecord, Fields
from api.resume import is_resuming
from cluster.engine import EngineName, Login
from cluster.engines.aurora_versions import RUNS_AS
from cluster.phase import PAUSED_PHASES, STOPPED_PHASES, Flags, Phase, phase_of
from cluster.security.protection import PROTECTION
from proto import clusters_pb2 as pb
from runtime.network.addresses import host_and_port

DAY_S: Final = 86_400
BACKUP_WINDOW: Final = "03:00-03:30"
VPC_ID: Final = "vpc-00000000"
ZONES: Final = ("az1", "az2", "az3")
CERTIFICATE: Final = {"CAIdentifier": "rds-ca-rsa2048-g1", "ValidTill": 2_884_000_000}
"""A placeholder, because Terraform needs one. The engines use the deployment's own certificate."""

_STATUSES: Final = {
    Phase.RESTARTING: "modifying",
    Phase.STOPPING: "stopping",
    Phase.STOPPED: "stopped",
    Phase.DELETING: "deleting",
    **dict.fromkeys(PAUSED_PHASES, "available"),
}

_DEFAULTS: Final[Fields] = {
    "ActivityStreamStatus": "stopped",
    "AllocatedStorage": 1,
    "AutoMinorVersionUpgrade": True,
    "CopyTagsToSnapshot": False,
    "DatabaseInsightsMode": "standard",
    PROTECTION: False,
    "DomainMemberships": [],
    "MonitoringInterval": 0,
    "NetworkType": "IPV4",
    "PerformanceInsightsEnabled": False,
    "PreferredBackupWindow": BACKUP_WINDOW,
    "PreferredMaintenanceWindow": "sun:04:00-sun:04:30",
    "TagList": [],
}
_CLUSTER_DEFAULTS: Final[Fields] = {
    "AssociatedRoles": [],
    "CrossAccountClone": False,
    "DBSubnetGroup": "default",
    "EngineLifecycleSupport": "open-source-rds-extended-support",
    "EngineMode": "provisioned",
    "HostedZoneId": "Z00000000000000",
    "HttpEndpointEnabled": False,
    "ReadReplicaIdentifiers": [],
    "StorageEncrypted": False,
    "VpcSecurityGroups": [],
}
_INSTANCE_DEFAULTS: Final[Fields] = {
    "BackupTarget": "region",
    "CustomerOwnedIpEnabled": False,
    "DbInstancePort": 0,
    "DBSecurityGroups": [],
    "DedicatedLogVolume": False,
    "OptionGroupMemberships": [],
    "PendingModifiedValues": {},
    "ReadReplicaDBInstanceIdentifiers": [],
    "StorageThroughput": 0,
}
_GROUPS: Final = {"DBClusterParameterGroup": "cluster-pg", "DBSubnetGroup": "subgrp"}
"""The fields in which a cluster's record has the stored name of a group, and that group's resource type."""

_FROM_CLUSTER: Final = (
    "ActivityStreamKinesisStreamName",
    "ActivityStreamKmsKeyId",
    "ActivityStreamMode",
    "ActivityStreamStatus",
    "EnabledCloudwatchLogsExports",
    "StorageEncryptionType",
    "BackupRetentionPeriod",
    "DBClusterIdentifier",
    "Engine",
    "EngineVersion",
    "IAMDatabaseAuthenticationEnabled",
    "KmsKeyId",
    "MasterUsername",
    "PreferredBackupWindow",
    "StorageEncrypted",
    "VpcSecurityGroups",
)


async def cluster_answer(control: ControlClient, name: str) -> Fields:
    inventory = await read_inventory(control)
    if name not in inventory.clusters:
        raise ApiError("DBClusterNotFoundFault", f"DBCluster {name} not found.")
    return {"DBCluster": cluster_fields(inventory, inventory.clusters[name])}


async def instance_answer(control: ControlClient, name: str) -> Fields:
    inventory = await read_inventory(control)
    if name not in inventory.instances:
        raise ApiError("DBInstanceNotFound", f"DBInstance {name} not found.")
    return {"DBInstance": instance_fields(inventory, *inventory.instances[name])}


def cluster_fields(inventory: Inventory, cluster: pb.Cluster) -> Fields:
    kept, admin = inventory.record("cluster", cluster.name).fields, cluster.options.admin
    host, port = host_and_port(cluster.endpoint) if cluster.endpoint else (None, None)
    days = kept.get("BackupRetentionPeriod") if window_s_of(kept) == cluster.window_s else None
    defaults = {
        "AvailabilityZones": zones_of(inventory.region_of(cluster.name)),
        "DBClusterParameterGroup": default_group(cluster.engine, running_series(cluster)),
    }
    real = {
        **{key: inventory.identifier(kept[key], kind) for key, kind in _GROUPS.items() if kept.get(key)},
        "DBClusterIdentifier": inventory.identifier(cluster.name, "cluster"),
        "DBClusterArn": inventory.arn("cluster", cluster.name),
        "DbClusterResourceId": resource_id("cluster", cluster.number),
        "CloneGroupId": _clone_group(inventory, cluster),
        "Engine": ENGINES[cluster.engine],
        "EngineVersion": version_of(cluster, kept),
        RUNS_AS: running_series(cluster),
        "Status": cluster_status(cluster),
        "ClusterCreateTime": cluster.created_s or None,
        "Endpoint": host,
        "ReaderEndpoint": endpoint_host(cluster, cluster.reader_endpoint)
        if cluster.reader_endpoint
        else None,
        "CustomEndpoints": [endpoint_host(cluster, each.address) for each in cluster.custom_endpoint],
        "Port": port,
        "MultiAZ": len({each.az for each in cluster.instance}) > 1,
        "MasterUsername": admin.user or Login().user,
        "DatabaseName": (admin.database or None) if admin.user else Login().database,
        "IAMDatabaseAuthenticationEnabled": cluster.options.tokens,
        "BackupRetentionPeriod": days or math.ceil(cluster.window_s / DAY_S),
        "EarliestRestorableTime": earliest_restorable_s(cluster),
        "EarliestBacktrackTime": cluster.readable_since_s or None,
        "LatestRestorableTime": time.time() if earliest_restorable_s(cluster) else None,
        "DBClusterMembers": [_member(inventory, cluster, each) for each in cluster.instance],
        SCALING: scaling_of(cluster.capacity, kept),
        PROTECTION: cluster.deletion_protection,
        "Domain": _domain(kept),
        "Capacity": 0 if cluster.paused else None,
    }
    return with_encryption(_DEFAULTS | _CLUSTER_DEFAULTS | defaults | kept | real, cluster)


def endpoint_host(cluster: pb.Cluster, address: str) -> str:
    """Return an endpoint's host, or HOST:PORT if it has another port than the cluster.

    A response has only the cluster's port, at which that host leads to the writer. With HOST:PORT, a client
    reaches the endpoint or fails.
    """
    host, port = host_and_port(address)
    return address if cluster.endpoint and port != host_and_port(cluster.endpoint)[1] else host


def _domain(record: Fields) -> str:
    """Return the value for the filter `domain`. Responses have no such field."""
    return "".join(each["Domain"] for each in record.get("DomainMemberships", []))


def with_encryption(fields: Fields, cluster: pb.Cluster) -> Fields:
    """Override StorageEncrypted only if the cluster is encrypted.

    An unencrypted cluster has that field only from an earlier release, or with the user's consent
    (api/unenforced.py). It is repeated, because Terraform would otherwise replace the cluster.
    """
    encrypted = cluster.encrypted or fields.get("StorageEncrypted", False)
    kind = "none" if not encrypted else "sse-kms" if fields.get("KmsKeyId") else "sse-rds"
    return fields | {"StorageEncrypted": encrypted, "StorageEncryptionType": kind}


def zones_of(region: str) -> list[str]:
    """Return a region's names for ZONES. Without a region, the zones keep their own names."""
    return [region + letter for letter in "abc"] if region else list(ZONES)


def instance_fields(inventory: Inventory, cluster: pb.Cluster, instance: pb.Instance) -> Fields:
    kept, of_cluster = inventory.record("db", instance.name).fields, cluster_fields(inventory, cluster)
    host, port = host_and_port(instance.sql)
    zones = dict(zip(ZONES, zones_of(inventory.record("db", instance.name).region), strict=True))
    defaults = {
        "AvailabilityZone": zones.get(instance.az, instance.az),
        "CACertificateIdentifier": CERTIFICATE["CAIdentifier"],
        "DBInstanceClass": "db.r6g.large",
        "DbiResourceId": resource_id("db", cluster.number, instance.name),
        "InstanceCreateTime": cluster.created_s or None,
        "LicenseModel": license_of(cluster.engine),
        "PubliclyAccessible": False,
    }
    group = kept.get("DBParameterGroupName", default_group(cluster.engine, running_series(cluster)))
    subnets = inventory.record("cluster", cluster.name).fields.get("DBSubnetGroup", "default")
    problem = {"StatusType": "engine", "Normal": False, "Status": "error", "Message": instance.failure}
    real = {
        **{name: of_cluster.get(name) for name in _FROM_CLUSTER},
        "DBInstanceIdentifier": inventory.identifier(instance.name, "db"),
        "DBInstanceArn": inventory.arn("db", instance.name),
        "DBInstanceStatus": instance_status(cluster, instance),
        "StatusInfos": [problem] if instance.failure else None,
        "Endpoint": {"Address": host, "Port": port},
        "PromotionTier": instance.tier,
        "DBName": of_cluster["DatabaseName"],
        "DBSubnetGroup": subnet_group_fields(inventory.record("subgrp", subnets)),
        "Domain": _domain(kept) or of_cluster["Domain"],
        "DBParameterGroups": [
            {
                "DBParameterGroupName": inventory.identifier(group, "pg"),
                "ParameterApplyStatus": _apply_status(instance),
            }
        ],
        "CertificateDetails": CERTIFICATE,
        "StorageType": of_cluster.get("StorageType") or "aurora",
        "MultiAZ": False,
    }
    return _DEFAULTS | _INSTANCE_DEFAULTS | defaults | kept | real


def subnet_group_fields(record: ApiRecord) -> Fields:
    return {
        "DBSubnetGroupName": record.identifier,
        "DBSubnetGroupArn": record.arn,
        "DBSubnetGroupDescription": "default",
        "SubnetGroupStatus": "Complete",
        "SupportedNetworkTypes": ["IPV4"],
        "Subnets": [],
        "VpcId": VPC_ID,
    } | record.fields


def cluster_status(cluster: pb.Cluster) -> str:
    """Return the RDS status. A failover is not shown, because Terraform fails on a status that it does not
    expect.
    """
    if (phase := _phase(cluster)) is not Phase.DELETING and not cluster.ready:
        return "creating"
    if phase is Phase.RUNNING and is_upgrading(cluster):
        return "upgrading"
    changing = (each.serves and each.applying and not each.failure for each in cluster.instance)
    return _STATUSES.get(phase, "modifying" if any(changing) else "available")


def _phase(cluster: pb.Cluster) -> Phase:
    return phase_of(Flags(cluster.stopped, cluster.stopping, cluster.paused, cluster.deleting))


def instance_status(cluster: pb.Cluster, instance: pb.Instance) -> str:
    if (phase := _phase(cluster)) is Phase.DELETING or instance.leaving:
        return "deleting"
    if phase in (*STOPPED_PHASES, *PAUSED_PHASES):
        return cluster_status(cluster)
    # A reader may only be waiting for its writer.
    if instance.failure and (instance.serves or instance.writes):
        return "incompatible-parameters" if cluster.options.settings or instance.serves else "failed"
    if not instance.has_served:
        return "creating"
    if instance.restarting or not (instance.serves or is_resuming(cluster)):
        return "rebooting"
    return "modifying" if instance.applying else "available"


def license_of(engine: str) -> str:
    return "general-public-license" if engine == EngineName.MYSQL else "postgresql-license"


def default_group(engine: str, series: str) -> str:
    return f"default.{family_of(engine, series)}"


def window_s_of(fields: Fields) -> int:
    """Return the retention window, which serves both restores and backtracks."""
    return int(max(fields.get("BackupRetentionPeriod", 1) * DAY_S, fields.get("BacktrackWindow", 0)))


def resource_id(prefix: str, *identity: object) -> str:
    return f"{prefix}-{b32encode(hashlib.sha256(repr(identity).encode()).digest()).decode()[:26]}"


def _apply_status(instance: pb.Instance) -> str:
    return "applying" if instance.applying else "pending-reboot" if instance.needs_restart else "in-sync"


def _member(inventory: Inventory, cluster: pb.Cluster, instance: pb.Instance) -> Fields:
    return {
        "DBInstanceIdentifier": inventory.identifier(instance.name, "db"),
        "IsClusterWriter": instance.writes and not cluster.is_secondary,
        "PromotionTier": instance.tier,
        "DBClusterParameterGroupStatus": _apply_status(instance),
    }


def _clone_group(inventory: Inventory, cluster: pb.Cluster) -> str:
    """Return an ID that is the same for all clusters that descend from one cluster."""
    volumes = inventory.clusters | inventory.snapshots
    while (source := volumes.pop(cluster.source, None)) is not None:
        cluster = source
    return resource_id("clones", cluster.number)
