"""Reads and describes global clusters. A name is only an API record, and each member's record has that name.

A global cluster presents the regions of its members: clusters of this deployment, or else other deployments. Regions
that only the command line has set up appear as a global cluster with the member's name, which has no record.
"""

from dataclasses import dataclass, replace
from typing import Final

from api.arns import ACCOUNT, arn, name_in
from api.control_client import ControlClient
from api.current_request import IS_TERRAFORM
from api.errors import ApiError
from api.rds.cluster.regions import regions_of
from api.rds.descriptions import cluster_fields
from api.rds.inventory import Inventory, read_inventory
from api.records import ApiRecord, Fields, pick
from cluster.regional_names import GLOBAL_CLUSTER, GLOBAL_KIND, HAS_MAIN
from cluster.states import REGION_OK
from proto import regions_pb2 as pb
from volume.ids import MAIN_VOLUME

INVALID_STATE: Final = "InvalidGlobalClusterStateFault"
OF_THE_CLUSTER: Final = (
    "Engine",
    "EngineVersion",
    "DatabaseName",
    "StorageEncrypted",
    "EngineLifecycleSupport",
)


@dataclass(frozen=True, slots=True)
class Global:
    """One global cluster. `regions` is empty unless its member has other regions."""

    inventory: Inventory
    record: ApiRecord
    regions: pb.GlobalStatus

    @property
    def name(self) -> str:
        return name_in(self.record.key)

    @property
    def is_of_main(self) -> bool:
        return HAS_MAIN in self.record.fields

    @property
    def source(self) -> str:
        """The oldest cluster of this deployment that is a member; empty if there is none."""
        if self.is_of_main:
            return MAIN_VOLUME if self.regions.members or self.record.fields[HAS_MAIN] else ""
        spelled = self.record.key.rpartition(":")[2]  # a cluster of the command line may have capitals
        unnamed = spelled if self.regions.members and not self.record.version else ""
        return next((each.name for each in members_in(self.inventory, self.name)), unnamed)

    @property
    def members(self) -> dict[str, pb.RegionStatus]:
        """The members by ARN."""
        if self.source and not self.regions.members:
            return {
                self.inventory.arn("cluster", self.source): pb.RegionStatus(role="primary", state=REGION_OK)
            }
        return {self._arn_of(each): each for each in self.regions.members}

    def _arn_of(self, region: pb.RegionStatus) -> str:
        """Return a member's ARN. If another region's would equal this region's, it gets a suffix."""
        if self.regions.is_local:
            return self.inventory.arn("cluster", region.cluster)
        own = self.inventory.arn("cluster", self.source)
        if region.name == self.regions.own:
            return own
        other = f"arn:aws:rds:{region.name}:{ACCOUNT}:cluster:{region.cluster or MAIN_VOLUME}"
        return f"{other}-peer" if other == own else other

    def member(self, identifier: str) -> pb.RegionStatus:
        """Find a member by its ARN or its region's name. A cluster's name means the request's region."""
        cluster = "" if identifier.startswith("arn:") else self.inventory.find("cluster", identifier)
        for key, each in self.members.items():
            is_named = cluster and key == self.inventory.arn("cluster", cluster)
            if is_named or identifier.lower() in (key.lower(), each.name):
                return each
        known = ", ".join(self.members) or "none"
        raise ApiError(  # Terraform looks for these words
            "InvalidParameterValue",
            f"{identifier} is not found in global cluster {self.name}; its members: {known}",
        )


def members_in(inventory: Inventory, name: str) -> list[ApiRecord]:
    """Return the records of this deployment's members of a global cluster, the oldest first."""
    clusters = sorted(inventory.clusters.values(), key=lambda it: it.number)
    records = (inventory.record("cluster", each.name) for each in clusters)
    return [each for each in records if name and each.fields.get(GLOBAL_CLUSTER) == name]


async def read_global_clusters(control: ControlClient) -> tuple[Inventory, list[Global]]:
    inventory = await read_inventory(control)
    return inventory, await global_clusters_in(control, inventory)


async def global_clusters_in(control: ControlClient, inventory: Inventory) -> list[Global]:
    clusters = (each for each in inventory.clusters.values() if each.has_regions)
    regions = {each.name: await regions_of(control, each.name) for each in clusters}
    records, everyone = inventory.records_of(GLOBAL_KIND), []
    for record in records.values():
        found = Global(inventory, record, pb.GlobalStatus())
        source = MAIN_VOLUME if found.is_of_main else found.source
        everyone.append(replace(found, regions=regions.pop(source, found.regions)))
    for name, of_cluster in regions.items():
        if of_cluster.members and not of_cluster.is_local and name not in records:
            everyone.append(Global(inventory, _unnamed_record(inventory, name), of_cluster))
    return everyone


def _unnamed_record(inventory: Inventory, cluster: str) -> ApiRecord:
    """Return the record, which is not stored, for regions that only the command line has set up."""
    if cluster == MAIN_VOLUME:
        return ApiRecord(arn(GLOBAL_KIND, cluster), {HAS_MAIN: True})
    described = cluster_fields(inventory, inventory.clusters[cluster])
    id = {"GlobalClusterResourceId": f"global-{described['DbClusterResourceId']}"}
    return ApiRecord(arn(GLOBAL_KIND, cluster), pick(described, *OF_THE_CLUSTER) | id)


async def global_cluster(control: ControlClient, given: Fields) -> Global:
    (_, everyone), name = await read_global_clusters(control), name_in(given[GLOBAL_CLUSTER])
    for each in everyone:
        if each.name == name:
            return each
    here = "".join(
        f" This region calls that of {MAIN_VOLUME} {each.name}." for each in everyone if each.is_of_main
    )
    raise ApiError("GlobalClusterNotFoundFault", f"Global cluster {name} not found.{here}")


def global_fields(found: Global) -> Fields:
    name = MAIN_VOLUME if found.is_of_main else found.source
    source = (
        cluster_fields(found.inventory, found.inventory.clusters[name])
        if name in found.inventory.clusters
        else {}
    )
    members = found.members
    failover = _failover_state(found)
    secondaries = [key for key, each in members.items() if each.role != "primary"]
    usual = {"DeletionProtection": False, "TagList": []} | pick(source, *OF_THE_CLUSTER)
    real = {
        "GlobalClusterIdentifier": found.name,
        "GlobalClusterArn": found.record.key,
        "GlobalClusterResourceId": f"global-{source['DbClusterResourceId']}" if found.is_of_main else None,
        "Status": failover["Status"] if failover else "available",
        "FailoverState": failover,
        "GlobalClusterMembers": [_member_fields(key, each, secondaries) for key, each in members.items()],
    }
    real |= pick(source if members else {}, "EngineVersion") | pick(
        found.record.fields, "GlobalClusterResourceId"
    )
    real["Endpoint"] = found.record.fields.get("Endpoint") or _members_endpoint(found)
    return usual | found.record.fields | real


def _members_endpoint(found: Global) -> str | None:
    """Return the endpoint of the primary, or else of this deployment's member, for lack of a host of its own."""
    primaries = (each.cluster for each in found.regions.members if each.role == "primary")
    name = next(primaries, "") if found.regions.is_local else found.source
    cluster = found.inventory.clusters.get(name)
    return cluster_fields(found.inventory, cluster)["Endpoint"] if cluster else None


def _failover_state(found: Global) -> Fields | None:
    """Describe the change of primary, until the new one serves."""
    terms = found.regions.primary_terms
    if not terms or terms[-1].begun:
        return None
    arns = {each.name: key for key, each in found.members.items()}
    return {
        "Status": "failing-over" if terms[-1].cut_s else "switching-over",
        "FromDbClusterArn": arns.get(terms[-2].primary),
        "ToDbClusterArn": arns.get(terms[-1].primary),
        "IsDataLossAllowed": bool(terms[-1].cut_s),
    }


def replication_fields(found: Global) -> dict[str, Fields]:
    """Return the fields in which each member's own description shows its role, by ARN."""
    members = found.members
    primary = next((key for key, each in members.items() if each.role == "primary"), None)
    of_primary: Fields = {"ReadReplicaIdentifiers": [key for key in members if key != primary]}
    # Terraform would detach a secondary whose configuration neither sets nor ignores this field.
    of_secondary: Fields = {} if IS_TERRAFORM.get() else {"ReplicationSourceIdentifier": primary}
    return {
        key: (of_primary if key == primary else of_secondary) | {GLOBAL_CLUSTER: found.name}
        for key in members
    }


def _member_fields(key: str, region: pb.RegionStatus, secondaries: list[str]) -> Fields:
    if region.role == "primary":
        return {"DBClusterArn": key, "IsWriter": True, "Readers": secondaries}
    return {
        "DBClusterArn": key,
        "IsWriter": False,
        "Readers": [],
        "GlobalWriteForwardingStatus": "disabled",
        "SynchronizationStatus": "connected" if region.state == REGION_OK else "pending-resync",
    }
