"""The regions of `main`, presented as a global cluster. Its name is only an API record in this region."""

from dataclasses import dataclass, replace
from typing import Final

from api.arns import ACCOUNT, arn, name_in, new_name
from api.control_client import ControlClient
from api.errors import ApiError, invalid_combination
from api.rds.descriptions import cluster_fields
from api.rds.inventory import Inventory, read_inventory
from api.rds.listing import paged
from api.rds.regions import detach_secondary, fail_over, regions_of, switch_over
from api.rds.tags import tags_in
from api.records import ApiRecord, Fields, pick, put_records
from proto import regions_pb2 as pb
from runtime.aws_signature import REGION
from volume.errors import InvalidRequest, VolumeBusy
from volume.ids import MAIN_VOLUME

HOW_TO_ADD_REGIONS: Final = (
    f"only the cluster {MAIN_VOLUME} can have regions: give it as SourceDBClusterIdentifier of CreateGlobalCluster,"
    " and start each secondary with `sixfold follow` (docs/operate/regions.md)"
)

_KIND: Final = "global-cluster"
_STATE: Final = "InvalidGlobalClusterStateFault"
_OF_THE_CLUSTER: Final = (
    "Engine",
    "EngineVersion",
    "DatabaseName",
    "StorageEncrypted",
    "EngineLifecycleSupport",
)


@dataclass(frozen=True, slots=True)
class _Global:
    """The one global cluster that a region can have."""

    inventory: Inventory
    record: ApiRecord
    regions: pb.GlobalStatus

    @property
    def name(self) -> str:
        return name_in(self.record.key)

    @property
    def exists(self) -> bool:
        return bool(self.record.version or self.regions.members)

    @property
    def members(self) -> dict[str, pb.RegionStatus]:
        """The members by ARN. Without other regions, `main` is a member until it is removed."""
        if not self.regions.members and self.record.fields.get("HasSource"):
            return {arn("cluster", MAIN_VOLUME): pb.RegionStatus(role="primary", state="ok")}
        return {self._arn_of(each.name): each for each in self.regions.members}

    def _arn_of(self, region: str) -> str:
        """Return a member's ARN. This region's ARNs always contain REGION, so another region of that name
        needs another cluster name.
        """
        if region == self.regions.own:
            return arn("cluster", MAIN_VOLUME)
        return f"arn:aws:rds:{region}:{ACCOUNT}:cluster:{MAIN_VOLUME}{'-peer' if region == REGION else ''}"

    def member(self, identifier: str) -> pb.RegionStatus:
        """Find a member by its ARN or its region's name. The name `main` means this region."""
        for key, each in self.members.items():
            if identifier.lower() in (key, each.name) or arn("cluster", identifier.lower()) == key:
                return each
        known = ", ".join(self.members) or "none"
        raise ApiError(  # Terraform looks for these words
            "InvalidParameterValue",
            f"{identifier} is not found in global cluster {self.name}; its members: {known}",
        )


async def create_global_cluster(control: ControlClient, given: Fields) -> Fields:
    found, name = await _read_global_cluster(control), new_name(given["GlobalClusterIdentifier"])
    if found.record.version and found.name == name:
        raise ApiError("GlobalClusterAlreadyExistsFault", f"a global cluster named {name} already exists")
    source = given.get("SourceDBClusterIdentifier")
    if not source or found.inventory.cluster(source).name != MAIN_VOLUME:
        raise invalid_combination(HOW_TO_ADD_REGIONS)
    if found.record.version:
        raise ApiError(
            "GlobalClusterQuotaExceededFault", f"there can be one global cluster, and {found.name} exists"
        )
    fields = pick(given, "DeletionProtection", "EngineLifecycleSupport")
    record = ApiRecord(arn(_KIND, name), fields | {"HasSource": True, "TagList": tags_in(given)})
    return await _save(control, found, record)


async def describe_global_clusters(control: ControlClient, given: Fields) -> Fields:
    """List the global cluster. As in AWS, filters are ignored: Terraform sends one that AWS does not have."""
    found = await (
        _named(control, given) if given.get("GlobalClusterIdentifier") else _read_global_cluster(control)
    )
    return paged(given, "GlobalClusters", [_fields(found)] if found.exists else [], "GlobalClusterIdentifier")


async def modify_global_cluster(control: ControlClient, given: Fields) -> Fields:
    found = await _named(control, given)
    if given.get("EngineVersion") not in (None, version := _fields(found)["EngineVersion"]):
        raise invalid_combination(f"the version cannot be changed from {version}: Sixfold provides it")
    record = found.record.with_fields(pick(given, "DeletionProtection"))
    if (name := new_name(given.get("NewGlobalClusterIdentifier", found.name))) != found.name:
        record = ApiRecord(arn(_KIND, name), record.fields)
    return await _save(control, found, record)


async def delete_global_cluster(control: ControlClient, given: Fields) -> Fields:
    found = await _named(control, given)
    if found.record.fields.get("DeletionProtection"):
        raise invalid_combination(f"{found.name} is protected: disable deletion protection first")
    if found.members:
        raise ApiError(_STATE, f"{found.name} is not empty: RemoveFromGlobalCluster removes each member")
    await put_records(control, found.record.removed())
    return {"GlobalCluster": _fields(found) | {"Status": "deleting"}}


async def remove_from_global_cluster(control: ControlClient, given: Fields) -> Fields:
    found = await _named(control, given)
    member = found.member(given["DbClusterIdentifier"])
    if member.role == "primary" and found.regions.members:
        raise ApiError(_STATE, f"{member.name} is the primary: remove the secondaries first, or switch over")
    stays = member.name != found.regions.own
    if found.regions.members:
        # Without a record, the global cluster would vanish with its last secondary.
        if not found.record.version:
            await _save(control, found, found.record)
        await detach_secondary(control, found.regions, member)
        found = await _read_global_cluster(control)
    return await _save(control, found, found.record.with_fields({"HasSource": stays}))


async def switchover_global_cluster(control: ControlClient, given: Fields) -> Fields:
    return await failover_global_cluster(control, given)


async def failover_global_cluster(control: ControlClient, given: Fields) -> Fields:
    """Make the target the primary. If it already is, nothing changes, so a client may retry."""
    if given.get("AllowDataLoss") and given.get("Switchover"):
        raise invalid_combination("give either AllowDataLoss or Switchover")
    found = await _named(control, given)
    target = found.member(given["TargetDbClusterIdentifier"])
    try:
        if target.role != "primary" and given.get("AllowDataLoss"):
            await fail_over(control, found.regions, target)
        elif target.role != "primary":
            await switch_over(control, target)
    except (InvalidRequest, VolumeBusy) as error:
        raise ApiError(_STATE, str(error)) from error
    return {"GlobalCluster": _fields(await _read_global_cluster(control))}


async def _read_global_cluster(control: ControlClient) -> _Global:
    """Read the global cluster. If only the command line has set up its regions, it is named `main`."""
    inventory = await read_inventory(control)
    unnamed = ApiRecord(arn(_KIND, MAIN_VOLUME), {"HasSource": True})
    return _Global(
        inventory, next(iter(inventory.records_of(_KIND).values()), unnamed), await regions_of(control)
    )


async def _named(control: ControlClient, given: Fields) -> _Global:
    found, name = await _read_global_cluster(control), name_in(given["GlobalClusterIdentifier"])
    if not found.exists or found.name != name:
        here = f" This region calls its global cluster {found.name}." if found.exists else ""
        raise ApiError("GlobalClusterNotFoundFault", f"Global cluster {name} not found.{here}")
    return found


async def _save(control: ControlClient, old: _Global, record: ApiRecord) -> Fields:
    """Store the record atomically with that of `main`, so that two requests cannot create two global
    clusters.
    """
    new = replace(old, record=record)
    source = old.inventory.record("cluster", MAIN_VOLUME)
    source = source.with_fields({"GlobalClusterIdentifier": new.name if new.members else None})
    renamed = [old.record.removed()] if old.record.version and old.record.key != record.key else []
    await put_records(control, record.saved(), source.saved(), *renamed)
    return {"GlobalCluster": _fields(new)}


def _fields(found: _Global) -> Fields:
    source = cluster_fields(found.inventory, found.inventory.cluster(MAIN_VOLUME))
    members = found.members
    primary_term = found.regions.reigns[-1] if found.regions.reigns else pb.Reign(begun=True)
    transition = "failing-over" if primary_term.cut_s else "switching-over"
    secondaries = [key for key, each in members.items() if each.role != "primary"]
    usual = {key: source.get(key) for key in _OF_THE_CLUSTER} | {"DeletionProtection": False, "TagList": []}
    real = {
        "GlobalClusterIdentifier": found.name,
        "GlobalClusterArn": found.record.key,
        "GlobalClusterResourceId": f"global-{source['DbClusterResourceId']}",
        "Status": "available" if primary_term.begun else transition,
        "Endpoint": source["Endpoint"] if members else None,
        "GlobalClusterMembers": [_member_fields(key, each, secondaries) for key, each in members.items()],
    }
    return usual | found.record.fields | real


def _member_fields(key: str, region: pb.RegionStatus, secondaries: list[str]) -> Fields:
    if region.role == "primary":
        return {"DBClusterArn": key, "IsWriter": True, "Readers": secondaries}
    return {
        "DBClusterArn": key,
        "IsWriter": False,
        "Readers": [],
        "SynchronizationStatus": "connected" if region.state == "ok" else "pending-resync",
    }
